/* System call wrappers that dependencies refer to, and that glibc 2.17 lacks. */
#define _GNU_SOURCE
#include <unistd.h>

#if defined(__x86_64__)
#define MEMFD_CREATE_NUMBER 319
#define STATX_NUMBER 332
#elif defined(__aarch64__)
#define MEMFD_CREATE_NUMBER 279
#define STATX_NUMBER 291
#endif

/* For nix. Nothing calls it, but an instrumented build keeps unused functions. */
int memfd_create(const char *name, unsigned flags) {
  return (int)syscall(MEMFD_CREATE_NUMBER, name, flags);
}

/* For monoio. On a kernel without the call, Rust's library falls back to stat(). */
int statx(int directory, const char *path, int flags, unsigned mask, void *result) {
  return (int)syscall(STATX_NUMBER, directory, path, flags, mask, result);
}
