// A model of the link between zones: link DEVICE MILLISECONDS. hardware.py builds and starts it.
//
// It makes a TUN device that hands each packet back after that delay, until standard input ends.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <math.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

// Further packets wait in the device's own queue. hardware.py sets the same MTU.
enum { MAX_IN_FLIGHT = 4096, MTU = 9001 };
// Below a second, so that it fits into the nanoseconds of a timespec.
static const double IDLE_SECONDS = 0.9;

static struct packet {
    double due;
    ssize_t size;
    char bytes[MTU];
} ring[MAX_IN_FLIGHT];
static long received, delivered;

static double now() {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void receive(int tun, double delay) {
    for (; received - delivered < MAX_IN_FLIGHT; received++) {
        struct packet *packet = &ring[received % MAX_IN_FLIGHT];
        packet->size = read(tun, packet->bytes, MTU);
        if (packet->size <= 0) return;
        packet->due = now() + delay;
    }
}

// Returns the seconds until the next packet is due.
static double deliver(int tun) {
    for (; delivered < received; delivered++) {
        struct packet *packet = &ring[delivered % MAX_IN_FLIGHT];
        double wait = packet->due - now();
        if (wait > 0) return fmin(wait, IDLE_SECONDS);
        if (write(tun, packet->bytes, packet->size) < 0) warn("dropped a packet");
    }
    return IDLE_SECONDS;
}

int main(int argc, char **argv) {
    if (argc != 3) errx(64, "usage: link DEVICE MILLISECONDS");
    double delay = atof(argv[2]) / 1e3;

    struct ifreq device = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    strncpy(device.ifr_name, argv[1], IFNAMSIZ - 1);
    int tun = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (tun < 0 || ioctl(tun, TUNSETIFF, &device)) err(1, "/dev/net/tun");
    dprintf(STDOUT_FILENO, "ready\n");

    for (;;) {
        receive(tun, delay);
        struct timespec timeout = {.tv_nsec = deliver(tun) * 1e9};
        struct pollfd ready[] = {{.fd = STDIN_FILENO, .events = POLLIN}, {.fd = tun, .events = POLLIN}};
        ppoll(ready, 2, &timeout, nullptr);
        if (ready[0].revents) return 0;
    }
}
