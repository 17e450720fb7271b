/*
 * The heads of long records, with which a command replaces a key without reading its value, and the writes that bring
 * a memtable's keys and heads to the store.  redraft/storage/engine/store_format.py has the format and the rules.
 *
 * A cache keeps the heads that were read for commands to come, and notes there too that the store lacks a key.  Like
 * the store, that is below the memtables.  For the time of one command a head is cached as a *stand-in*: a record of
 * the right length, deadline and type, whose other bytes must not be read.
 */
#ifndef REDRAFT_RECORD_HEADS_H
#define REDRAFT_RECORD_HEADS_H

#include "cache.h"
#include "requests.h"

enum { WITH_HEADS = 1, WITHOUT_HEADS = 2 }; /* the records that a slot may have */

bool has_head(const cache *c, const item *it);
/* Whether a request needs no more of its keys' old records than their heads. */
bool needs_only_heads(const request *r);

/* Return what was read of a key: its head, a deletion if the store lacks it, or NULL. */
const item *find_head(const cache *c, hashed_key key);
/* `head` is bytes or None; false after an exception. */
bool keep_head(cache *c, hashed_key key, PyObject *head);
void forget_head(cache *c, hashed_key key);
void forget_heads(cache *c);

/* Before a command; if it returns true, `remove_stand_ins` must follow the command. */
bool add_stand_ins(table *t, const request *r);
void remove_stand_ins(table *t, const request *r);

/* `Table.stored_keys` in redraft/accel/_engine.pyi.  `c` tells which records have heads.  NULL after an exception. */
PyObject *stored_keys(const cache *c, const table *memtable, PyObject *slots, uint64_t at, uint64_t rank, uint32_t version);

#endif
