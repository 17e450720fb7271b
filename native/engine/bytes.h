/* Memory allocation, byte strings, integer conversions and hash functions. */
#ifndef REDRAFT_BYTES_H
#define REDRAFT_BYTES_H

#include <Python.h>
#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* Format */ enum { SLOTS = 16384, DECIMAL_BYTES_MAX = 20 };

/* A borrowed view of bytes. */
typedef struct {
    const char *data;
    size_t size;
} slice;

#define LITERAL(text) ((slice){text, sizeof text - 1})

/* A growable byte buffer.  A zeroed struct is an empty buffer. */
typedef struct {
    char *data;
    size_t size, capacity;
} buffer;

_Noreturn void exit_without_memory(void);

/* Return `memory`, or exit the process if the allocation failed.  A replica can't continue after applying
 * half an entry, and every acknowledged write is safe in the log.
 */
static inline void *allocated(void *memory) {
    if (!memory) exit_without_memory();
    return memory;
}

/* Whether items and tree nodes come from malloc instead of Python's allocator.  Python's is faster and more
 * compact for small blocks, but does not reuse their memory for large ones.  A node with a disk engine
 * therefore uses malloc: its caches shift between small and large values within one budget.  Each block
 * records its allocator.
 */
extern bool blocks_from_malloc;
static inline void *allocate_block(size_t size) {
    return allocated(blocks_from_malloc ? malloc(size) : PyMem_Malloc(size));
}
static inline void free_block(void *block, bool is_from_malloc) {
    if (is_from_malloc) free(block);
    else PyMem_Free(block);
}

static inline PyObject *new_bytes(slice bytes) {
    return allocated(PyBytes_FromStringAndSize(bytes.data, (Py_ssize_t)bytes.size));
}

/* Borrow the contents of a bytes object.  For any other type, raise an exception and return false. */
static inline bool view_bytes(PyObject *object, slice *bytes) {
    if (!(bytes->data = PyBytes_AsString(object))) return false;
    bytes->size = (size_t)Py_SIZE(object);
    return true;
}

/* Append an object to a list, stealing the reference. */
static inline void append_object(PyObject *list, PyObject *object) {
    if (PyList_Append(list, object) < 0) allocated(NULL);
    Py_DECREF(object);
}

static inline bool equal(slice a, slice b) { return a.size == b.size && !memcmp(a.data, b.data, a.size); }

static inline int compare(slice a, slice b) {
    int order = memcmp(a.data, b.data, a.size < b.size ? a.size : b.size);
    return order ? order : (a.size > b.size) - (a.size < b.size);
}

static inline slice skip(slice bytes, size_t count) {
    assert(count <= bytes.size);
    return (slice){bytes.data + count, bytes.size - count};
}

/* Numbers are stored big-endian, so that byte order matches numeric order. */
static inline uint64_t big_endian(uint64_t number) { return PY_BIG_ENDIAN ? number : __builtin_bswap64(number); }

static inline uint64_t read_u64(const char *at) {
    uint64_t number;
    memcpy(&number, at, sizeof number);
    return big_endian(number);
}

static inline void write_u64(char *at, uint64_t number) {
    number = big_endian(number);
    memcpy(at, &number, sizeof number);
}

static inline slice contents(const buffer *out) { return (slice){out->data, out->size}; }

/* Free a buffer and return its contents, or NULL if an exception has been raised. */
static inline PyObject *finish_bytes(buffer *out) {
    PyObject *bytes = PyErr_Occurred() ? NULL : new_bytes(contents(out));
    PyMem_Free(out->data);
    return bytes;
}

static inline buffer *emptied(buffer *out) {
    out->size = 0;
    return out;
}

/* Grow the buffer by `size` bytes and return them for the caller to fill. */
static inline char *extend(buffer *out, size_t size) {
    assert(out->size <= out->capacity);
    if (out->size + size >= out->capacity) {
        out->capacity = 2 * (out->size + size) + 256;
        out->data = allocated(PyMem_Realloc(out->data, out->capacity));
    }
    out->size += size;
    return out->data + out->size - size;
}

static inline void append(buffer *out, slice bytes) { memcpy(extend(out, bytes.size), bytes.data, bytes.size); }
static inline void append_byte(buffer *out, char byte) { *extend(out, 1) = byte; }
static inline void append_u64(buffer *out, uint64_t number) { write_u64(extend(out, 8), number); }

/* Append a RESP line such as ":1" or "*3". */
void append_line(buffer *out, char type, int64_t number);
void append_bulk(buffer *out, slice bytes);

static inline slice format_integer(char digits[DECIMAL_BYTES_MAX], int64_t number) {
    char *end = digits + DECIMAL_BYTES_MAX, *at = end;
    uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number;
    do *--at = (char)('0' + rest % 10);
    while (rest /= 10);
    if (number < 0) *--at = '-';
    return (slice){at, (size_t)(end - at)};
}

/* Parse a 64-bit integer, accepting only the canonical form that `format_integer` writes. */
bool parse_integer(slice text, int64_t *number);

static inline bool parse_count(slice text, int64_t *number) { return parse_integer(text, number) && *number >= 0; }

static inline uint64_t least(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Return whether a word equals the lower-case `letters`, ignoring case. */
bool is_word(slice word, slice letters);
#define IS_WORD(word, letters) is_word(word, LITERAL(letters))

void init_hashes(void);
uint32_t crc32_of(slice bytes);
int slot_of(slice key);

#endif
