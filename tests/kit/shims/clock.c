/* A wrong wall clock. Preload it (LD_PRELOAD) into a node.
 *
 * If JINDOU_SHIM_CLOCK names a file, its first 8 bytes are the clock's error in seconds, which may change at any time.
 * Otherwise it is the clock of a board without a battery: 1970, plus the machine's uptime. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *error_s;

__attribute__((constructor)) static void map_error(void) {
    const char *path = getenv("JINDOU_SHIM_CLOCK");
    if (!path) return;
    int file = open(path, O_RDONLY);
    void *mapped = mmap(NULL, sizeof *error_s, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    error_s = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    int result = syscall(SYS_clock_gettime, is_wall && !error_s ? CLOCK_MONOTONIC : clock, time);
    if (is_wall && error_s) time->tv_sec += *error_s;
    return result;
}
