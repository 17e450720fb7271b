/* wire NANOSECONDS: writes each packet of a TUN device, its standard input, back to it that much later.
 *
 * The signal SIGRTMIN + N makes the zone 10.0.N.0/24 lose LOST_PERCENT of its packets, or ends that.
 *
 * The relay of the drills is in Python, and would take too much of the cores that it shares with the servers.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL
#define PACKETS_MAX 4096 /* Further packets wait in the device's queue. */
#define LOST_PERCENT 20

enum { SOURCE_ZONE_AT = 14, TARGET_ZONE_AT = 18 }; /* These are offsets in an IPv4 header. */

static volatile sig_atomic_t lossy_zone = -1;
static int64_t due_ns[PACKETS_MAX];
static ssize_t lengths[PACKETS_MAX];
static char packets[PACKETS_MAX][MTU];

static int64_t clock_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static void switch_loss(int number) { lossy_zone = lossy_zone < 0 ? number - SIGRTMIN : -1; }

static int is_lost(const char *packet) {
    int is_lossy = packet[SOURCE_ZONE_AT] == lossy_zone || packet[TARGET_ZONE_AT] == lossy_zone;
    return lossy_zone >= 0 && is_lossy && rand() % 100 < LOST_PERCENT;
}

int main(int argc, char **argv) {
    if (argc != 2) return 2;
    int64_t delay_ns = atoll(argv[1]);
    fcntl(STDIN_FILENO, F_SETFL, O_NONBLOCK);
    for (int number = SIGRTMIN; number <= SIGRTMAX; number++) signal(number, switch_loss);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    /* Where the kernel allows it, neither timers nor busy servers lengthen the delay. */
    prctl(PR_SET_TIMERSLACK, 1);
    sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});

    for (int oldest = 0, held = 0;;) {
        int64_t left_ns = held ? due_ns[oldest] - clock_ns() : SECOND_NS;
        int next = (oldest + held) % PACKETS_MAX, has_room = held < PACKETS_MAX;
        if (left_ns <= 0) {
            if (write(STDIN_FILENO, packets[oldest], lengths[oldest]) < 0) return 1;
            oldest = (oldest + 1) % PACKETS_MAX;
            held--;
        } else if (has_room && (lengths[next] = read(STDIN_FILENO, packets[next], MTU)) > 0) {
            due_ns[next] = clock_ns() + delay_ns;
            held += !is_lost(packets[next]);
        } else {
            struct pollfd device = {.fd = STDIN_FILENO, .events = has_room ? POLLIN : 0};
            ppoll(&device, 1, &(struct timespec){left_ns / SECOND_NS, left_ns % SECOND_NS}, NULL);
        }
    }
}
