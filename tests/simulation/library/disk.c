// Files. They are real, but the product sees only those in the simulation's directory, reads and syncs take
// simulated time, and they fail when the driver says so.
//
// Before a node changes a file or a name, it appends to DISK/changes how to undo that. What it removes or replaces
// moves to DISK/attic/INODE. With these, `disk.py` undoes what a power cut loses. Files and directories are named by
// their inodes, and each record is a line:
//
//   write FILE OFFSET LENGTH OLD_SIZE SAVED   followed by SAVED old bytes. The other old bytes were zeros.
//   create DIRECTORY NAME
//   remove DIRECTORY NAME REMOVED
//   rename DIRECTORY NAME OLD_DIRECTORY OLD_NAME REPLACED
//   sync FILE_OR_DIRECTORY POSITION           covers the records before that position in DISK/changes

#include "world.h"

#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define BOOT_ID "/proc/sys/kernel/random/boot_id"

static bool is_file[DESCRIPTORS_MAX];
static char working_directory[PATH_MAX];
// The node's directory, and its DISK/changes. A command has neither.
static const char *disk;
static int changes = -1;

__attribute__((constructor)) static void open_disk(void) {
    if (!getcwd(working_directory, sizeof working_directory)) give_up("no working directory");
    disk = getenv("SIMULATION_DISK");
    if (!disk) return;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/changes", disk);
    changes = REAL(open)(path, O_WRONLY | O_CREAT | O_APPEND, 0600);
    if (changes < 0) give_up("the record of changes cannot be opened");
}

static bool is_simulated(int descriptor) {
    return self && descriptor >= 0 && descriptor < DESCRIPTORS_MAX && is_file[descriptor];
}

// Returns 0 if there is no such file.
static ino_t inode_at(int directory, const char *path) {
    struct stat status;
    return fstatat(directory, path, &status, AT_EMPTY_PATH) == 0 ? status.st_ino : 0;
}

struct name {
    ino_t directory;
    const char *last;
};

static struct name name_of(int directory, const char *path) {
    const char *slash = strrchr(path, '/');
    char parent[PATH_MAX];
    snprintf(parent, sizeof parent, "%.*s", slash ? (int)(slash - path) : 0, path);
    return (struct name){inode_at(directory, parent), slash ? slash + 1 : path};
}

static const char *attic_path(ino_t inode) {
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/attic/%lu", disk, inode);
    return path;
}

// Records the bytes from `offset` on that are about to be overwritten or cut off.
static void record_write(int file, off_t offset, size_t length) {
    struct stat status;
    if (!disk || fstat(file, &status) < 0) return;
    size_t saved = offset < status.st_size ? status.st_size - offset : 0;
    if (saved > length) saved = length;
    char *old = calloc(saved + 1, 1);
    if (!old) give_up("no memory");
    if (saved > 0 && REAL(pread64)(file, old, saved, offset) < 0) {
        // The file is open for writing only.
        char path[32];
        snprintf(path, sizeof path, "/proc/self/fd/%d", file);
        int reader = REAL(open)(path, O_RDONLY);
        if (REAL(pread64)(reader, old, saved, offset) < 0) give_up("a file cannot be read back");
        REAL(close)(reader);
    }
    // Most writes replace zeros.
    if (memcmp(old, old + 1, saved) == 0) saved = 0;
    dprintf(changes, "write %lu %ld %zu %ld %zu\n", status.st_ino, offset, length, status.st_size, saved);
    if (saved > 0 && REAL(write)(changes, old, saved) < 0) give_up("the record of changes cannot be written");
    free(old);
}

static void record_creation(const char *path) {
    struct name name = name_of(AT_FDCWD, path);
    if (disk) dprintf(changes, "create %lu %s\n", name.directory, name.last);
}

EXPORT int ftruncate64(int file, off_t size) {
    struct stat status;
    if (is_simulated(file) && fstat(file, &status) == 0) {
        record_write(file, size, size < status.st_size ? status.st_size - size : 0);
    }
    return REAL(ftruncate64)(file, size);
}

EXPORT int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = flags & O_CREAT ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    if (!in_product()) return REAL(open64)(path, flags, mode);
    char boot_id[PATH_MAX];
    if (disk && strcmp(path, BOOT_ID) == 0) {
        snprintf(boot_id, sizeof boot_id, "%s/boot_id", disk);
        path = boot_id;
    }
    // What /proc and /sys say about the real machine would differ from run to run.
    if (path[0] == '/' && strstr(path, working_directory) != path) return fail_with(ENOENT);

    bool is_new = flags & O_CREAT && !inode_at(AT_FDCWD, path);
    int file = REAL(open64)(path, flags & ~O_TRUNC, mode);
    if (file < 0) return file;
    if (file >= DESCRIPTORS_MAX) give_up("too many open files");
    is_file[file] = true;
    if (is_new) record_creation(path);
    if (flags & O_TRUNC) ftruncate64(file, 0);
    return file;
}

EXPORT int close(int descriptor) {
    if (self && descriptor >= 0 && descriptor < DESCRIPTORS_MAX) {
        is_file[descriptor] = false;
        forget_socket(descriptor);
    }
    return REAL(close)(descriptor);
}

EXPORT int mkdir(const char *path, mode_t mode) {
    int result = REAL(mkdir)(path, mode);
    if (result == 0) record_creation(path);
    return result;
}

EXPORT int unlinkat(int directory, const char *path, int flags) {
    struct stat status;
    bool can_remove = fstatat(directory, path, &status, 0) == 0 && S_ISDIR(status.st_mode) == !!(flags & AT_REMOVEDIR);
    if (!disk || !can_remove) return REAL(unlinkat)(directory, path, flags);
    struct name name = name_of(directory, path);
    dprintf(changes, "remove %lu %s %lu\n", name.directory, name.last, status.st_ino);
    int result = renameat(directory, path, AT_FDCWD, attic_path(status.st_ino));
    preempt();
    return result;
}

EXPORT int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

EXPORT int rename(const char *from, const char *to) {
    if (!disk || !inode_at(AT_FDCWD, from)) return REAL(rename)(from, to);
    ino_t replaced = inode_at(AT_FDCWD, to);
    if (replaced) REAL(rename)(to, attic_path(replaced));
    struct name old = name_of(AT_FDCWD, from);
    struct name new = name_of(AT_FDCWD, to);
    dprintf(changes, "rename %lu %s %lu %s %lu\n", new.directory, new.last, old.directory, old.last, replaced);
    int result = REAL(rename)(from, to);
    preempt();
    return result;
}

static void hash_written(const char *bytes, size_t length) {
    for (size_t offset = 0; offset < length; offset += sizeof(uint64_t)) {
        uint64_t word = 0;
        memcpy(&word, bytes + offset, length - offset < sizeof word ? length - offset : sizeof word);
        world->disk_hash = mix(world->disk_hash, word);
    }
}

// Returns whether the write may go ahead.
static bool before_write(int file, const void *bytes, size_t length, off_t offset) {
    preempt();
    if (one_in(own_host()->failing_writes_one_in)) return false;
    record_write(file, offset, length);
    hash_written(bytes, length);
    return true;
}

EXPORT ssize_t pwrite64(int file, const void *bytes, size_t length, off_t offset) {
    if (is_simulated(file) && !before_write(file, bytes, length, offset)) return fail_with(EIO);
    return REAL(pwrite64)(file, bytes, length, offset);
}

EXPORT ssize_t write(int descriptor, const void *bytes, size_t length) {
    if (!is_simulated(descriptor)) return after_send(descriptor, REAL(write)(descriptor, bytes, length), length);
    off_t offset = lseek(descriptor, 0, fcntl(descriptor, F_GETFL) & O_APPEND ? SEEK_END : SEEK_CUR);
    return before_write(descriptor, bytes, length, offset) ? REAL(write)(descriptor, bytes, length) : fail_with(EIO);
}

EXPORT ssize_t writev(int descriptor, const struct iovec *parts, int count) {
    if (is_simulated(descriptor)) give_up("a vectored write to a file");
    return after_send(descriptor, REAL(writev)(descriptor, parts, count), total_length(parts, count));
}

EXPORT ssize_t pread64(int file, void *buffer, size_t length, off_t offset) {
    if (is_simulated(file)) {
        if (own_host()->read_max) sleep_up_to(own_host()->read_max);
        if (one_in(own_host()->failing_reads_one_in)) return fail_with(EIO);
    }
    return REAL(pread64)(file, buffer, length, offset);
}

// It covers what was written before it began, and only once it has returned.
EXPORT int fsync(int file) {
    if (!in_product()) return 0;
    off_t position = disk ? lseek(changes, 0, SEEK_END) : 0;
    sleep_up_to(own_host()->sync_max);
    if (one_in(own_host()->failing_writes_one_in)) return fail_with(EIO);
    if (disk) dprintf(changes, "sync %lu %ld\n", inode_at(file, ""), position);
    return 0;
}

EXPORT int fdatasync(int file) { return fsync(file); }
