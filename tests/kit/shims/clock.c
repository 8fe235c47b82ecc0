/* The clock of a board without a battery, which has not heard the time yet: 1970, and as long as the machine runs.
 * Preload it (LD_PRELOAD) into a node. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) clock = CLOCK_MONOTONIC;
    return syscall(SYS_clock_gettime, clock, time);
}
