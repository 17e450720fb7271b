/* The table of commands implemented in C.  Each is defined by COMMAND(name) in the file for its data type.
 *
 * A row gives the name, whether the command may write, where its keys are, the minimum and maximum number of
 * words after the first two, and the accepted types of the first key.  A missing key is always accepted.  C
 * does not check which semantics version introduced a command, so a newer command must decline every value
 * that an older release can store.
 */
#ifndef REDRAFT_COMMANDS_H
#define REDRAFT_COMMANDS_H

#include "batch.h"

/* Local */ enum { MANY = WORDS_MAX };
/* HEAVY marks a write that the command table does not class as light (redraft/commands/costs.py). */
/* Local */ enum effect { READS, WRITES, HEAVY };

/* Where a command's keys are.  They start at the second word, except for XREAD and XREADGROUP
 * (AFTER_STREAMS), whose functions receive all words after the name.
 */
/* Local */ enum key_layout { ONE, TWO, ALL, PAIRS, BEFORE_TIMEOUT, AFTER_STREAMS };

/* The type bytes of records (redraft/storage/engine/value_record.py).  Chunked strings are left to Python. */
#define ANY ""
#define STRINGS "$:re"
#define HASHES "Hh"
#define EXPIRING_HASHES "Vv" /* Hashes with expiring fields. */
#define ALL_HASHES HASHES EXPIRING_HASHES
#define LISTS "Ll"
#define SETS "ISs"
#define SORTED_SETS "Zz"
#define STREAMS "x"

#define COMMANDS(ROW)                                           \
    ROW(get, READS, ONE, 0, 0, STRINGS)                         \
    ROW(strlen, READS, ONE, 0, 0, STRINGS)                      \
    ROW(getrange, READS, ONE, 2, 2, STRINGS)                    \
    ROW(substr, READS, ONE, 2, 2, STRINGS)                      \
    ROW(set, WRITES, ONE, 1, 5, ANY)                            \
    ROW(setex, WRITES, ONE, 2, 2, ANY)                          \
    ROW(psetex, WRITES, ONE, 2, 2, ANY)                         \
    ROW(setnx, WRITES, ONE, 1, 1, ANY)                          \
    ROW(getset, WRITES, ONE, 1, 1, STRINGS)                     \
    ROW(getdel, WRITES, ONE, 0, 0, STRINGS)                     \
    ROW(getex, WRITES, ONE, 0, 2, STRINGS)                      \
    ROW(mget, READS, ALL, 0, MANY, ANY)                         \
    ROW(mset, WRITES, PAIRS, 1, MANY, ANY)                      \
    ROW(incr, WRITES, ONE, 0, 0, STRINGS)                       \
    ROW(decr, WRITES, ONE, 0, 0, STRINGS)                       \
    ROW(incrby, WRITES, ONE, 1, 1, STRINGS)                     \
    ROW(decrby, WRITES, ONE, 1, 1, STRINGS)                     \
    ROW(incrbyfloat, WRITES, ONE, 1, 1, STRINGS)                \
    ROW(append, WRITES, ONE, 1, 1, STRINGS)                     \
    ROW(setbit, HEAVY, ONE, 2, 2, STRINGS)                     \
    ROW(getbit, READS, ONE, 1, 1, STRINGS)                      \
    ROW(bitcount, READS, ONE, 0, 0, STRINGS)                    \
    ROW(pfadd, WRITES, ONE, 0, MANY, STRINGS)                   \
    ROW(del, WRITES, ALL, 0, MANY, ANY)                         \
    ROW(unlink, WRITES, ALL, 0, MANY, ANY)                      \
    ROW(exists, READS, ALL, 0, MANY, ANY)                       \
    ROW(type, READS, ONE, 0, 0, ANY)                            \
    ROW(expire, WRITES, ONE, 1, 2, ANY)                         \
    ROW(pexpire, WRITES, ONE, 1, 2, ANY)                        \
    ROW(expireat, WRITES, ONE, 1, 2, ANY)                       \
    ROW(pexpireat, WRITES, ONE, 1, 2, ANY)                      \
    ROW(persist, WRITES, ONE, 0, 0, ANY)                        \
    ROW(ttl, READS, ONE, 0, 0, ANY)                             \
    ROW(pttl, READS, ONE, 0, 0, ANY)                            \
    ROW(hset, WRITES, ONE, 2, MANY, HASHES)                     \
    ROW(hmset, WRITES, ONE, 2, MANY, HASHES)                    \
    ROW(hsetnx, WRITES, ONE, 2, 2, HASHES)                      \
    ROW(hincrby, WRITES, ONE, 2, 2, HASHES)                     \
    ROW(hincrbyfloat, WRITES, ONE, 2, 2, HASHES)                \
    ROW(hdel, WRITES, ONE, 1, MANY, HASHES)                     \
    ROW(hget, READS, ONE, 1, 1, ALL_HASHES)                     \
    ROW(hmget, READS, ONE, 1, MANY, ALL_HASHES)                 \
    ROW(hexists, READS, ONE, 1, 1, ALL_HASHES)                  \
    ROW(hlen, READS, ONE, 0, 0, ALL_HASHES)                     \
    ROW(hgetall, READS, ONE, 0, 0, ALL_HASHES)                  \
    ROW(hkeys, READS, ONE, 0, 0, ALL_HASHES)                    \
    ROW(hvals, READS, ONE, 0, 0, ALL_HASHES)                    \
    ROW(hrandfield, READS, ONE, 0, 0, HASHES)                   \
    ROW(hsetex, WRITES, ONE, 6, MANY, EXPIRING_HASHES)          \
    ROW(hgetex, HEAVY, ONE, 5, MANY, EXPIRING_HASHES)          \
    ROW(hexpire, WRITES, ONE, 4, MANY, EXPIRING_HASHES)         \
    ROW(hpexpire, WRITES, ONE, 4, MANY, EXPIRING_HASHES)        \
    ROW(hexpireat, WRITES, ONE, 4, MANY, EXPIRING_HASHES)       \
    ROW(hpexpireat, WRITES, ONE, 4, MANY, EXPIRING_HASHES)      \
    ROW(httl, READS, ONE, 3, MANY, EXPIRING_HASHES)             \
    ROW(hpttl, READS, ONE, 3, MANY, EXPIRING_HASHES)            \
    ROW(hexpiretime, READS, ONE, 3, MANY, EXPIRING_HASHES)      \
    ROW(hpexpiretime, READS, ONE, 3, MANY, EXPIRING_HASHES)     \
    ROW(lpush, WRITES, ONE, 1, MANY, LISTS)                     \
    ROW(rpush, WRITES, ONE, 1, MANY, LISTS)                     \
    ROW(lpushx, WRITES, ONE, 1, MANY, LISTS)                    \
    ROW(rpushx, WRITES, ONE, 1, MANY, LISTS)                    \
    ROW(lpop, WRITES, ONE, 0, 1, LISTS)                         \
    ROW(rpop, WRITES, ONE, 0, 1, LISTS)                         \
    ROW(blpop, WRITES, BEFORE_TIMEOUT, 1, MANY, LISTS)          \
    ROW(brpop, WRITES, BEFORE_TIMEOUT, 1, MANY, LISTS)          \
    ROW(lmove, WRITES, TWO, 3, 3, LISTS)                        \
    ROW(blmove, WRITES, TWO, 4, 4, LISTS)                       \
    ROW(rpoplpush, WRITES, TWO, 1, 1, LISTS)                    \
    ROW(brpoplpush, WRITES, TWO, 2, 2, LISTS)                   \
    ROW(ltrim, WRITES, ONE, 2, 2, LISTS)                        \
    ROW(lrem, WRITES, ONE, 2, 2, LISTS)                         \
    ROW(linsert, WRITES, ONE, 3, 3, LISTS)                      \
    ROW(lset, WRITES, ONE, 2, 2, LISTS)                         \
    ROW(llen, READS, ONE, 0, 0, LISTS)                          \
    ROW(lindex, READS, ONE, 1, 1, LISTS)                        \
    ROW(lrange, READS, ONE, 2, 2, LISTS)                        \
    ROW(lpos, READS, ONE, 1, 7, LISTS)                          \
    ROW(sadd, WRITES, ONE, 1, MANY, SETS)                       \
    ROW(srem, WRITES, ONE, 1, MANY, SETS)                       \
    ROW(spop, WRITES, ONE, 0, 0, SETS)                          \
    ROW(srandmember, READS, ONE, 0, 0, SETS)                    \
    ROW(sismember, READS, ONE, 1, 1, SETS)                      \
    ROW(smismember, READS, ONE, 1, MANY, SETS)                  \
    ROW(scard, READS, ONE, 0, 0, SETS)                          \
    ROW(smembers, READS, ONE, 0, 0, SETS)                       \
    ROW(zadd, WRITES, ONE, 2, MANY, SORTED_SETS)                \
    ROW(zincrby, WRITES, ONE, 2, 2, SORTED_SETS)                \
    ROW(zrem, WRITES, ONE, 1, MANY, SORTED_SETS)                \
    ROW(zremrangebyrank, WRITES, ONE, 2, 2, SORTED_SETS)        \
    ROW(zremrangebyscore, WRITES, ONE, 2, 2, SORTED_SETS)       \
    ROW(zremrangebylex, WRITES, ONE, 2, 2, SORTED_SETS)         \
    ROW(zpopmin, WRITES, ONE, 0, 1, SORTED_SETS)                \
    ROW(zpopmax, WRITES, ONE, 0, 1, SORTED_SETS)                \
    ROW(bzpopmin, WRITES, BEFORE_TIMEOUT, 1, MANY, SORTED_SETS) \
    ROW(bzpopmax, WRITES, BEFORE_TIMEOUT, 1, MANY, SORTED_SETS) \
    ROW(zcard, READS, ONE, 0, 0, SORTED_SETS)                   \
    ROW(zscore, READS, ONE, 1, 1, SORTED_SETS)                  \
    ROW(zmscore, READS, ONE, 1, MANY, SORTED_SETS)              \
    ROW(zrank, READS, ONE, 1, 1, SORTED_SETS)                   \
    ROW(zrevrank, READS, ONE, 1, 1, SORTED_SETS)                \
    ROW(zcount, READS, ONE, 2, 2, SORTED_SETS)                  \
    ROW(zrange, READS, ONE, 2, 8, SORTED_SETS)                  \
    ROW(zrevrange, READS, ONE, 2, 3, SORTED_SETS)               \
    ROW(zrangebyscore, READS, ONE, 2, 6, SORTED_SETS)           \
    ROW(zrevrangebyscore, READS, ONE, 2, 6, SORTED_SETS)        \
    ROW(zrangebylex, READS, ONE, 2, 5, SORTED_SETS)             \
    ROW(zrevrangebylex, READS, ONE, 2, 5, SORTED_SETS)          \
    ROW(zlexcount, READS, ONE, 2, 2, SORTED_SETS)               \
    ROW(zrandmember, READS, ONE, 0, 0, SORTED_SETS)             \
    ROW(xadd, WRITES, ONE, 3, MANY, STREAMS)                    \
    ROW(xtrim, WRITES, ONE, 2, 5, STREAMS)                      \
    ROW(xdel, WRITES, ONE, 1, MANY, STREAMS)                    \
    ROW(xlen, READS, ONE, 0, 0, STREAMS)                        \
    ROW(xrange, READS, ONE, 2, 4, STREAMS)                      \
    ROW(xrevrange, READS, ONE, 2, 4, STREAMS)                   \
    ROW(xread, READS, AFTER_STREAMS, 2, 6, STREAMS)             \
    ROW(xreadgroup, HEAVY, AFTER_STREAMS, 5, 10, STREAMS)      \
    ROW(xautoclaim, WRITES, ONE, 4, 7, STREAMS)                 \
    ROW(xack, WRITES, ONE, 2, MANY, STREAMS)

#define DECLARATION(name, ...) command_function name##_command;
COMMANDS(DECLARATION)

#endif
