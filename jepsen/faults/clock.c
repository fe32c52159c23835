/* A wall clock that is wrong. Loaded before the C library, it shows what the file named by WRONG_CLOCK says:
 *
 *   AHEAD RATE SINCE
 *
 * so many ms ahead of the host's clock, going at so many thousandths of its rate since that moment (ms since 1970). The file is
 * read again ten times a second; without it, the clock is right. Monotonic clocks are left alone, as they are when a real clock
 * is set. Nothing here allocates: an allocator may ask for the time while it sets itself up.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000LL
#define SECOND 1000000000LL

struct setting { long long ahead, rate, since; };

/* One is in force while the other is written. */
static struct setting settings[2] = {{0, 1000, 0}, {0, 1000, 0}};
static atomic_int in_force;
static atomic_llong looked;
static atomic_flag looking = ATOMIC_FLAG_INIT;

static long long host(clockid_t clock) {
    struct timespec now;
    if (syscall(SYS_clock_gettime, clock, &now) != 0) return 0;
    return now.tv_sec * SECOND + now.tv_nsec;
}

static long long number(const char **text) {
    long long value = 0, sign = 1;
    while (**text == ' ') ++*text;
    if (**text == '-') { sign = -1; ++*text; }
    while (**text >= '0' && **text <= '9') value = value * 10 + (*(*text)++ - '0');
    return sign * value;
}

static void look(void) {
    long long now = host(CLOCK_MONOTONIC_COARSE);
    if (now - atomic_load(&looked) < SECOND / 10 && atomic_load(&looked) != 0) return;
    if (atomic_flag_test_and_set(&looking)) return;
    atomic_store(&looked, now);
    struct setting next = {0, 1000, 0};
    const char *path = getenv("WRONG_CLOCK");
    int fd = path ? (int)syscall(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0) {
        char text[96];
        long length = syscall(SYS_read, fd, text, sizeof text - 1);
        syscall(SYS_close, fd);
        if (length > 0) {
            const char *rest = text;
            text[length] = 0;
            next.ahead = number(&rest) * MS;
            next.rate = number(&rest);
            next.since = number(&rest) * MS;
        }
    }
    int other = 1 - atomic_load(&in_force);
    settings[other] = next;
    atomic_store(&in_force, other);
    atomic_flag_clear(&looking);
}

/* How much the clock is ahead when the host's shows this. */
static long long ahead(long long now) {
    int saved = errno;
    look();
    errno = saved;
    struct setting *now_in_force = &settings[atomic_load(&in_force)];
    return now_in_force->ahead + (now - now_in_force->since) / 1000 * (now_in_force->rate - 1000);
}

int clock_gettime(clockid_t clock, struct timespec *result) {
    int code = (int)syscall(SYS_clock_gettime, clock, result);
    if (code != 0 || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE)) return code;
    long long now = result->tv_sec * SECOND + result->tv_nsec;
    now += ahead(now);
    result->tv_sec = now / SECOND;
    result->tv_nsec = now % SECOND;
    return 0;
}

int gettimeofday(struct timeval *restrict result, [[maybe_unused]] void *restrict zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    result->tv_sec = now.tv_sec;
    result->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

/* Until some time of the wall clock, which the kernel has to be told as the host's. Times of monotonic clocks are small. */
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until) {
    static int (*real)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
    if (!real) {
        void *found = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
        real = (int (*)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *))(
            found ? found : dlsym(RTLD_NEXT, "pthread_cond_timedwait"));
    }
    if (until->tv_sec < 1000000000) return real(condition, mutex, until);
    long long time = until->tv_sec * SECOND + until->tv_nsec - ahead(host(CLOCK_REALTIME));
    struct timespec on_host = {time / SECOND, time % SECOND};
    if (time < 0) on_host = (struct timespec){0, 0};
    return real(condition, mutex, &on_host);
}
