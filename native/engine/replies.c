/* Builds RESP replies as bytes objects.  The most frequent replies are preallocated and shared. */
#include "batch.h"

/* Local */ enum { SHARED_INTEGERS = 16 };

static PyObject *ok, *integers[SHARED_INTEGERS];

void init_replies(void) {
    ok = new_bytes(LITERAL("+OK\r\n"));
    for (int i = 0; i < SHARED_INTEGERS; i++) integers[i] = allocated(PyBytes_FromFormat(":%d\r\n", i));
}

PyObject *ok_reply(void) { return Py_NewRef(ok); }

PyObject *nil_reply(const batch *b) { return new_bytes(nil_of(b)); }

PyObject *null_array_reply(const batch *b) { return new_bytes(b->proto == 2 ? LITERAL("*-1\r\n") : nil_of(b)); }

PyObject *integer_reply(batch *b, int64_t number) {
    if (number >= 0 && number < SHARED_INTEGERS) return Py_NewRef(integers[number]);
    append_line(emptied(&b->reply), ':', number);
    return end_reply(b);
}

PyObject *bulk_reply(batch *b, slice bytes) {
    append_bulk(emptied(&b->reply), bytes);
    return end_reply(b);
}

buffer *begin_reply(batch *b, char type, uint64_t count) {
    append_line(emptied(&b->reply), type, (int64_t)count);
    return &b->reply;
}

bool add_bulk(batch *b, slice bytes) {
    if (b->reply.size + bytes.size > b->limits.read_bytes) return false;
    append_bulk(&b->reply, bytes);
    return true;
}
