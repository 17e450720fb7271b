/* A library for LD_PRELOAD that adds $WRONG_CLOCK_S to the wall clock while the file $WRONG_CLOCK_FILE exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    long failed = syscall(SYS_clock_gettime, clock, time);
    if (failed) return -1;
    if (clock == CLOCK_REALTIME && access(getenv("WRONG_CLOCK_FILE"), F_OK) == 0)
        time->tv_sec += atol(getenv("WRONG_CLOCK_S"));
    return 0;
}
