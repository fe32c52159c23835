/* For LD_PRELOAD: below $SHARED_FOLDER, the mode of a socket cannot be set, as in a folder that a Mac shares. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

int chmod(const char *path, mode_t mode) {
    const char *folder = getenv("SHARED_FOLDER");
    struct stat file;

    if (folder && strncmp(path, folder, strlen(folder)) == 0 && stat(path, &file) == 0 && S_ISSOCK(file.st_mode)) {
        errno = EINVAL;
        return -1;
    }
    return fchmodat(AT_FDCWD, path, mode, 0);
}
