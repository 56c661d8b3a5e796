/* A preloaded library that delays the syncs of a process: see slow_disk.rs. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The delays in milliseconds for RocksDB's tables and for other files, mapped from the file that SLOW_DISK names. */
static const volatile uint32_t *delays_ms;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("SLOW_DISK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *content = mmap(NULL, 2 * sizeof *delays_ms, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (content != MAP_FAILED) delays_ms = content;
}

static void delay(int file) {
    char link[32], path[4096] = "";
    if (!delays_ms) return;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0) usleep(1000 * delays_ms[strstr(path, ".sst") == NULL]);
}

int fsync(int file) {
    delay(file);
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay(file);
    return syscall(SYS_fdatasync, file);
}
