/* A library for LD_PRELOAD that makes every sync DELAY_NS slower, as a disk behind a network is. */
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static void wait_for_disk(void) {
    struct timespec left = {DELAY_NS / 1000000000, DELAY_NS % 1000000000};
    while (DELAY_NS && nanosleep(&left, &left) && errno == EINTR) {}
}

int fsync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fdatasync, descriptor);
}
