// A model of a network disk: disk FILE MEBIBYTES. hardware.py builds and starts it.
//
// It mounts itself over FILE with FUSE, for a loop device to use, and keeps the content in memory.
// It answers each line on standard input with the number of unflushed sectors, and of those lost so far:
//   count                    nothing else
//   speed MS IOPS MB_PER_S   the latency of an operation, and the two quotas
//   stall SECONDS            nothing that arrives in this time is answered before its end
//   cut SHARE SEED           power loss: this share of the unflushed sectors is lost, and all requests hang
//   off                      all requests fail, so that the file system can be unmounted
//   on                       they work again
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <malloc.h>
#include <math.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum {
    SECTOR = 4096,
    // As in a cloud, a larger request counts as several operations.
    OPERATION = 256 << 10,
    MAX_WRITE = 1 << 20,
    // Far more than the loop device's queue holds.
    MAX_PENDING = 4096,
};
// So much unused quota can be spent at once.
static const double BURST_SECONDS = 0.05;
// Below a second, so that it fits into the nanoseconds of a timespec.
static const double IDLE_SECONDS = 0.9;

// A read, write or flush that has no reply yet.
struct request {
    uint64_t id, offset;
    uint32_t opcode, size;
    double arrived, due;
};

// What a sector held before a write that no flush has covered.
struct undo {
    struct undo *older;
    uint64_t offset;
    double completed;
    char before[SECTOR];
};

static int fuse;
static char *content;
static long capacity, unflushed_sectors, lost_sectors;
static struct undo *unflushed;
static struct request pending[MAX_PENDING];
static int pending_count;

static enum { ON, CUT, OFF } power;
static double latency, iops = INFINITY, bandwidth = INFINITY;
static double operations_spent_until, bytes_spent_until, stalled_until;

static double now() {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void reply(uint64_t id, int error, void *data, size_t size) {
    struct fuse_out_header header = {.len = sizeof header + size, .error = -error, .unique = id};
    struct iovec parts[] = {{&header, sizeof header}, {data, size}};
    // ENOENT means that the kernel has given the request up.
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) err(1, "reply");
}

#define REPLY(id, type, ...) reply(id, 0, &(struct type){__VA_ARGS__}, sizeof(struct type))

static void write_sectors(const struct request *request, const char *data) {
    for (uint32_t at = 0; at < request->size; at += SECTOR) {
        struct undo *undo = malloc(sizeof *undo);
        if (!undo) err(1, "malloc");
        undo->older = unflushed;
        undo->offset = request->offset + at;
        undo->completed = request->due;
        unflushed = undo;
        unflushed_sectors++;

        memcpy(undo->before, content + undo->offset, SECTOR);
        memcpy(content + undo->offset, data + at, SECTOR);
    }
}

// A flush covers only the writes that had completed when it arrived.
static void flush(double arrived) {
    struct undo **link = &unflushed;
    while (*link) {
        struct undo *undo = *link;
        if (undo->completed > arrived) {
            link = &undo->older;
        } else {
            *link = undo->older;
            free(undo);
            unflushed_sectors--;
        }
    }
}

// The newest write is undone first, so a sector ends with one of the contents that it has had since its last flush.
static void cut_power(double lost_share, long seed) {
    power = CUT;
    srand48(seed);
    for (struct undo *undo = unflushed; undo; undo = undo->older) {
        if (drand48() < lost_share) {
            memcpy(content + undo->offset, undo->before, SECTOR);
            lost_sectors++;
        }
    }
    flush(INFINITY);
}

// Queues a request for the time that the latency and the quotas allow. A flush costs neither.
static struct request *schedule(const struct fuse_in_header *header, uint64_t offset, uint32_t size) {
    double arrived = now();
    double due = fmax(arrived, stalled_until);
    if (size > 0) {
        long operations = (size + OPERATION - 1) / OPERATION;
        operations_spent_until = fmax(operations_spent_until, due - BURST_SECONDS) + operations / iops;
        bytes_spent_until = fmax(bytes_spent_until, due - BURST_SECONDS) + size / bandwidth;
        due = fmax(due + latency, fmax(operations_spent_until, bytes_spent_until));
    }

    if (pending_count == MAX_PENDING) errx(1, "too many requests");
    pending[pending_count] = (struct request){header->unique, offset, header->opcode, size, arrived, due};
    return &pending[pending_count++];
}

static void complete(const struct request *request) {
    if (power == OFF) {
        reply(request->id, EIO, nullptr, 0);
    } else if (request->opcode == FUSE_READ) {
        reply(request->id, 0, content + request->offset, request->size);
    } else if (request->opcode == FUSE_WRITE) {
        REPLY(request->id, fuse_write_out, .size = request->size);
    } else {
        flush(request->arrived);
        reply(request->id, 0, nullptr, 0);
    }
}

// Returns the seconds until the next request is due.
static double complete_due_requests() {
    double time = now();
    double wait = IDLE_SECONDS;
    for (int i = 0; power != CUT && i < pending_count;) {
        if (power == ON && pending[i].due > time) {
            wait = fmin(wait, pending[i].due - time);
            i++;
        } else {
            complete(&pending[i]);
            pending[i] = pending[--pending_count];
        }
    }
    return wait;
}

static void read_request() {
    static uint64_t buffer[2 * MAX_WRITE / sizeof(uint64_t)];
    if (read(fuse, buffer, sizeof buffer) < 0) return;
    struct fuse_in_header *header = (void *)buffer;
    void *body = header + 1;
    uint64_t id = header->unique;

    switch (header->opcode) {
    case FUSE_INIT:
        REPLY(id, fuse_init_out, .major = 7, .minor = 31, .flags = FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
              .max_background = 256, .congestion_threshold = 256, .max_write = MAX_WRITE, .max_pages = 256);
        break;
    case FUSE_GETATTR:
    case FUSE_SETATTR:
        REPLY(id, fuse_attr_out, .attr_valid = 86400, .attr = {.ino = 1, .size = capacity, .mode = S_IFREG | 0600, .nlink = 1});
        break;
    case FUSE_STATFS:
        REPLY(id, fuse_statfs_out, .st.bsize = SECTOR);
        break;
    case FUSE_OPEN:
        REPLY(id, fuse_open_out, .open_flags = FOPEN_DIRECT_IO);
        break;
    case FUSE_FALLOCATE: {
        // A discard, which gives the memory back.
        struct fuse_fallocate_in *range = body;
        int failed = power != ON || madvise(content + range->offset, range->length, MADV_DONTNEED);
        reply(id, failed ? EIO : 0, nullptr, 0);
        break;
    }
    case FUSE_READ: {
        struct fuse_read_in *range = body;
        schedule(header, range->offset, range->size);
        break;
    }
    case FUSE_WRITE: {
        struct fuse_write_in *range = body;
        struct request *request = schedule(header, range->offset, range->size);
        if (power == ON) write_sectors(request, (char *)(range + 1));
        break;
    }
    case FUSE_FSYNC:
        schedule(header, 0, 0);
        break;
    case FUSE_FORGET:
    case FUSE_INTERRUPT:
        break;
    default:
        reply(id, ENOSYS, nullptr, 0);
    }
}

static void read_command() {
    char line[100];
    if (!fgets(line, sizeof line, stdin)) exit(0);

    double ms, megabytes, seconds, share;
    long seed;
    if (sscanf(line, "speed %lf %lf %lf", &ms, &iops, &megabytes) == 3) {
        latency = ms / 1e3;
        bandwidth = megabytes * 1e6;
    } else if (sscanf(line, "stall %lf", &seconds) == 1) {
        stalled_until = now() + seconds;
    } else if (sscanf(line, "cut %lf %ld", &share, &seed) == 2) {
        cut_power(share, seed);
    } else if (strcmp(line, "off\n") == 0) {
        power = OFF;
    } else if (strcmp(line, "on\n") == 0) {
        power = ON;
        operations_spent_until = bytes_spent_until = stalled_until = 0;
    } else if (strcmp(line, "count\n") != 0) {
        errx(64, "unknown command: %s", line);
    }
    dprintf(STDOUT_FILENO, "%ld %ld\n", unflushed_sectors, lost_sectors);
}

int main(int argc, char **argv) {
    if (argc != 3) errx(64, "usage: disk FILE MEBIBYTES");
    capacity = atol(argv[2]) << 20;
    content = mmap(nullptr, capacity, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (content == MAP_FAILED) err(1, "mmap");
    // The model shares the processors with the nodes, and would spend most of its time on page faults.
    madvise(content, capacity, MADV_HUGEPAGE);
    mallopt(M_TOP_PAD, 64 << 20);

    fuse = open("/dev/fuse", O_RDWR | O_NONBLOCK);
    if (fuse < 0) err(1, "/dev/fuse");
    char options[100];
    snprintf(options, sizeof options, "fd=%d,rootmode=100000,user_id=0,group_id=0", fuse);
    if (mount("disk", argv[1], "fuse", 0, options)) err(1, "mount");
    // As the last member of the mount namespace, this process would wait for itself to unmount the file system.
    if (unshare(CLONE_NEWNS)) err(1, "unshare");
    dprintf(STDOUT_FILENO, "ready\n");

    for (;;) {
        struct timespec timeout = {.tv_nsec = complete_due_requests() * 1e9};
        struct pollfd ready[] = {{.fd = STDIN_FILENO, .events = POLLIN}, {.fd = fuse, .events = POLLIN}};
        ppoll(ready, 2, &timeout, nullptr);
        if (ready[1].revents & POLLERR) return 0;
        if (ready[0].revents) read_command();
        if (ready[1].revents) read_request();
    }
}
