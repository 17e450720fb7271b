/* Intercepts another library's syncs and writes by patching its relocations; see library_syncs.h. */
#define _GNU_SOURCE
#include "library_syncs.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <math.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

typedef int sync_call(int);

enum {
    STEP_BYTES = 512 << 10, /* The bytes that a compaction thread writes between rate checks. */
    NAP_US = 10000,         /* How long a throttled thread sleeps before it checks the rate again. */
    LINKS_PER_TURN = 64,    /* The hard links made between two releases of the GIL, in about a millisecond. */
};

static _Thread_local int unlocks_in_syncs, unlocks_in_reads;
static _Thread_local size_t unpaced_bytes;
static _Atomic double compaction_rate = INFINITY;
static _Atomic uint64_t compacted_bytes;
static _Atomic double hurry_until_s;

/* The GIL functions are looked up at run time, because PyGILState_Check is not part of the stable ABI. */
static int (*holds_lock)(void);
static void *(*release_lock)(void);
static void (*acquire_lock)(void *);

static void *unlock_if(int is_wanted) { return is_wanted && holds_lock && holds_lock() ? release_lock() : NULL; }

void *unlock_for_read(void) { return unlock_if(unlocks_in_reads); }

void lock_again(void *thread) {
    int error = errno;
    if (thread) acquire_lock(thread);
    errno = error;
}

/* RocksDB resumes by itself after a full disk, but would treat a full quota as fatal. */
static void report_quota_as_space(ssize_t result) {
    if (result < 0 && errno == EDQUOT) errno = ENOSPC;
}

/* RocksDB copies a file that it can't link, but most file systems without hard links answer EPERM.
 * A copy of a large store links tens of thousands of files, with no mutex held, so other threads get turns.
 */
static int link_if_supported(const char *from, const char *to) {
    static _Thread_local unsigned count;
    void *thread = unlock_if(unlocks_in_syncs && ++count % LINKS_PER_TURN == 0);
    int result = link(from, to);
    lock_again(thread);
    if (result < 0 && (errno == EPERM || errno == ENOSYS)) errno = EXDEV;
    return result;
}

static int unlocked(sync_call *call, int fd) {
    void *thread = unlock_if(unlocks_in_syncs);
    int result = call(fd);
    report_quota_as_space(result);
    lock_again(thread);
    return result;
}

static int unlocked_fsync(int fd) { return unlocked(fsync, fd); }
static int unlocked_fdatasync(int fd) { return unlocked(fdatasync, fd); }

static int advise_without_dropping(int fd, off_t offset, off_t length, int advice) {
    return unlocks_in_syncs && advice == POSIX_FADV_DONTNEED ? 0 : posix_fadvise(fd, offset, length, advice);
}

void redraft_unlock_in_syncs(int in_syncs, int in_reads) {
    unlocks_in_syncs = in_syncs;
    unlocks_in_reads = in_reads;
}

static int is_compaction_thread(void) {
    char name[16];
    return prctl(PR_GET_NAME, name) == 0 && strcmp(name, "rocksdb:low") == 0;
}

/* Return whether a descriptor is an SST or blob file.  Only these are safe to throttle: RocksDB writes them
 * with no mutex held and no other write waiting.
 */
static int is_data_file(int fd) {
    char link[32], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path);
    return length > 5 && (memcmp(path + length - 4, ".sst", 4) == 0 || memcmp(path + length - 5, ".blob", 5) == 0);
}

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static double rate_now(void) { return now_s() < hurry_until_s ? INFINITY : compaction_rate; }

/* Sleep until the compaction rate allows `bytes` more.  Threads wait in turn so that they share the rate, and
 * time spent working counts towards the wait.
 */
static void wait_for_rate(size_t bytes) {
    static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;
    static double owed_bytes, paid_s;
    compacted_bytes += bytes;
    pthread_mutex_lock(&turn);
    for (owed_bytes += (double)bytes;; usleep(NAP_US)) {
        double rate = rate_now(), now = now_s();
        owed_bytes = isinf(rate) ? 0 : owed_bytes - rate * (now - paid_s);
        paid_s = now;
        if (owed_bytes <= rate * NAP_US / 1e6) break;
    }
    if (owed_bytes < 0) owed_bytes = 0;
    pthread_mutex_unlock(&turn);
}

/* Write, throttling compaction threads.  Throttled bytes are sent to the disk at once, or the file's final
 * sync would write them in one burst.  Writeback is only started: waiting for it would consume an I/O error
 * that the library's own sync must see.
 */
static ssize_t paced_write(int fd, const void *data, size_t size) {
    ssize_t done = write(fd, data, size);
    report_quota_as_space(done);
    if (done > 0 && (unpaced_bytes += (size_t)done) >= STEP_BYTES) {
        if (is_compaction_thread() && is_data_file(fd)) {
            if (!isinf(rate_now())) sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
            wait_for_rate(unpaced_bytes);
        }
        unpaced_bytes = 0;
    }
    return done;
}

uint64_t redraft_pace_compactions(double bytes_per_s) {
    compaction_rate = bytes_per_s;
    return atomic_exchange(&compacted_bytes, 0);
}

void redraft_hurry_compactions(int seconds) { hurry_until_s = now_s() + seconds; }

typedef struct {
    const char *path;
    uintptr_t base;
    /* The pages that the loader made read-only after relocation (RELRO). */
    uintptr_t read_only, read_only_end;
    const Elf64_Dyn *dynamic;
} library;

static uintptr_t page_of(uintptr_t address) { return address & ~((uintptr_t)sysconf(_SC_PAGESIZE) - 1); }

static uintptr_t dynamic_value(const library *of, Elf64_Sxword tag) {
    for (const Elf64_Dyn *each = of->dynamic; each->d_tag != DT_NULL; each++)
        if (each->d_tag == tag) return each->d_un.d_val;
    return 0;
}

/* Return a table from the dynamic section.  glibc has already added the library's base address; musl hasn't. */
static const void *dynamic_table(const library *of, Elf64_Sxword tag) {
    uintptr_t address = dynamic_value(of, tag);
    return (const void *)(address && address < of->base ? of->base + address : address);
}

static int redirect(const library *of, uintptr_t slot, any_call *call) {
    void *page = (void *)page_of(slot);
    int is_protected = of->read_only <= slot && slot < of->read_only_end;
    if (is_protected && mprotect(page, 1, PROT_READ | PROT_WRITE) != 0) return 0;
    *(any_call **)slot = call;
    if (is_protected) mprotect(page, 1, PROT_READ);
    return 1;
}

static int redirect_all(const library *of, Elf64_Sxword table_tag, Elf64_Sxword size_tag, const char *name,
                        any_call *call) {
    const Elf64_Rela *relocations = dynamic_table(of, table_tag);
    const Elf64_Sym *symbols = dynamic_table(of, DT_SYMTAB);
    const char *names = dynamic_table(of, DT_STRTAB);
    int count = 0;
    for (size_t i = 0; i < dynamic_value(of, size_tag) / sizeof *relocations; i++) {
        if (strcmp(names + symbols[ELF64_R_SYM(relocations[i].r_info)].st_name, name) == 0)
            count += redirect(of, of->base + relocations[i].r_offset, call);
    }
    return count;
}

static int visit(struct dl_phdr_info *loaded, size_t size, void *argument) {
    (void)size;
    library *wanted = argument;
    if (strcmp(loaded->dlpi_name, wanted->path) != 0) return 0;
    wanted->base = loaded->dlpi_addr;
    for (int i = 0; i < loaded->dlpi_phnum; i++) {
        const ElfW(Phdr) *segment = &loaded->dlpi_phdr[i];
        uintptr_t begin = wanted->base + segment->p_vaddr;
        if (segment->p_type == PT_DYNAMIC) wanted->dynamic = (const Elf64_Dyn *)begin;
        if (segment->p_type == PT_GNU_RELRO) {
            wanted->read_only = page_of(begin);
            wanted->read_only_end = page_of(begin + segment->p_memsz);
        }
    }
    return 1;
}

int redirect_calls(const char *path, const char *name, any_call *call) {
    library wanted = {.path = path};
    if (sizeof(void *) == sizeof(Elf64_Addr)) dl_iterate_phdr(visit, &wanted);
    if (wanted.dynamic == NULL) return 0;
    int count = redirect_all(&wanted, DT_RELA, DT_RELASZ, name, call);
    if (dynamic_value(&wanted, DT_PLTREL) != DT_RELA) return count;
    return count + redirect_all(&wanted, DT_JMPREL, DT_PLTRELSZ, name, call);
}

void redraft_redirect_syncs(const char *path) {
    holds_lock = (int (*)(void))dlsym(RTLD_DEFAULT, "PyGILState_Check");
    release_lock = (void *(*)(void))dlsym(RTLD_DEFAULT, "PyEval_SaveThread");
    acquire_lock = (void (*)(void *))dlsym(RTLD_DEFAULT, "PyEval_RestoreThread");
    if (!holds_lock || !release_lock || !acquire_lock) return;
    redirect_calls(path, "fsync", (any_call *)unlocked_fsync);
    redirect_calls(path, "fdatasync", (any_call *)unlocked_fdatasync);
    redirect_calls(path, "write", (any_call *)paced_write);
    redirect_calls(path, "link", (any_call *)link_if_supported);
    redirect_calls(path, "posix_fadvise", (any_call *)advise_without_dropping);
}
