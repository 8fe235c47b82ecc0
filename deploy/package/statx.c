/* monoio refers to statx(), which glibc has only since 2.28. On a kernel without the call, Rust's library falls back to stat(). */
#define _GNU_SOURCE
#include <unistd.h>

#if defined(__x86_64__)
#define STATX_NUMBER 332
#elif defined(__aarch64__)
#define STATX_NUMBER 291
#endif

int statx(int directory, const char *path, int flags, unsigned mask, void *result) {
  return (int)syscall(STATX_NUMBER, directory, path, flags, mask, result);
}
