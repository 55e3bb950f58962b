/* The client of the Tercet event log. docs/C_AND_CPP.md has examples.
 *
 * - Results: a function returns 0 or more. A negative number is the kind of an error, such as TERCET_UNAVAILABLE.
 *   tercet_error_text() then says what happened and what to do.
 * - Texts: a `const char *` is UTF-8 and ends with a zero. tercet_bytes has a size, and can contain any bytes.
 * - Memory: functions copy what they get. What a function returns through a `const` pointer is valid until the next
 *   call with the same handle. Free each handle once. Freeing NULL does nothing.
 * - Threads: any number of threads can use a tercet_cluster, a tercet_shared_publisher, a tercet_transactions and a
 *   tercet_lock. The other handles are for one thread at a time; only their `wake` is for any thread, and for signal
 *   handlers. The library never calls your program from a thread of its own.
 * - Time: timeouts are milliseconds, or nanoseconds in the functions that end in _ns. 0 doesn't wait, and a negative
 *   one waits for ever.
 */
#ifndef TERCET_H
#define TERCET_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The version of this file. A program runs with this version of the library, and with later compatible ones. */
#define TERCET_VERSION "0.7.0"
/* The version of the library. */
const char *tercet_version(void);

/* Kinds of errors. The numbers never change. */
enum {
  TERCET_UNAVAILABLE = -1,      /* no node, leader or progress in time: call again */
  TERCET_NOT_ACKNOWLEDGED = -2, /* the event was taken: don't publish it again, but flush */
  TERCET_BAD_INPUT = -3,        /* a name, an address, a position or an event is not allowed */
  TERCET_REFUSED = -4,          /* the servers don't serve this client */
  TERCET_PUBLISHER_ENDED = -5,  /* free this publisher or consumer, and open it again */
  TERCET_LIMIT_REACHED = -6,    /* full tables or ids, too many producers, or acknowledgements that nobody has taken */
  TERCET_NOT_FOUND = -7,        /* for example, the events are deleted, or there is no such service */
  TERCET_DATA_LOSS = -8,        /* events are damaged, lost or out of order: check the nodes */
  TERCET_CONFLICT = -9,         /* a condition doesn't hold, or the cluster can't make this change now */
  TERCET_INTERRUPTED = -10,     /* your check has ended the call */
  TERCET_SYSTEM = -11,          /* the system refused a resource, or the process has forked */
  TERCET_ID_REUSED = -12,       /* the id belongs to another event or transaction: nothing was stored */
  TERCET_SEQUENCE_REUSED = -13, /* the sequences belong to other events, or may: nothing was stored */
  TERCET_REJECTED = -14,        /* the service has failed to apply this call */
  TERCET_REPLY_FORGOTTEN = -15  /* the call was applied once, but its reply is no longer stored */
};

/* Of the last error on this thread. The text is valid until the next one. */
const char *tercet_error_text(void);
/* 1: no node, leader or progress was found in time, and the client remains usable. */
int tercet_error_is_temporary(void);

typedef struct tercet_bytes {
  const void *data;
  size_t size;
} tercet_bytes;

static inline tercet_bytes tercet_text(const char *text) {
  tercet_bytes bytes;
  bytes.data = text;
  bytes.size = strlen(text);
  return bytes;
}

typedef struct tercet_attribute {
  tercet_bytes name, value;
} tercet_attribute;

/* An event in the log. Later versions add fields at the end. */
typedef struct tercet_stored_event {
  uint64_t offset;            /* its position among all events, from 1 */
  uint64_t sequence;          /* its number within its producer, from 1 */
  uint64_t timestamp_unix_ns; /* the producer's clock */
  uint64_t written_unix_ns;   /* the leader's clock */
  tercet_bytes topic, producer, body;
  const tercet_attribute *attributes;
  size_t attribute_count;
  uint8_t priority;
  tercet_bytes key; /* the value of the first attribute "key"; empty without one */
} tercet_stored_event;

/* Optional parts of an event that you publish. Start with `tercet_options options = {0};`. */
typedef struct tercet_options {
  const tercet_attribute *attributes;
  size_t attribute_count;
  uint64_t timestamp_unix_ns; /* 0: now */
  uint8_t priority;
  uint8_t reserved[39]; /* 0 */
} tercet_options;

/* The cluster has written an event durably. */
typedef struct tercet_ack {
  uint64_t sequence;
  uint64_t offset; /* 0: not known. For a duplicate, that of the first event */
  /* 1: an earlier event has this sequence or id (the attribute "tercet.id"), so this one wasn't written. */
  uint8_t is_duplicate;
} tercet_ack;

/* The reply of a service to a call. Later versions add fields at the end. */
typedef struct tercet_reply {
  tercet_bytes body;
  uint64_t sequence;
  uint64_t offset;      /* of the call; for a duplicate, of the first one. 0: not known */
  uint8_t is_duplicate; /* 1: an earlier call has this id or sequence, and this is its reply */
} tercet_reply;

/* A key of a table, and its last value. */
typedef struct tercet_row {
  tercet_bytes key, value;
  uint64_t offset; /* of the event that has put it: the row's version */
} tercet_row;

typedef struct tercet_table_status {
  char name[256]; /* ends with a zero */
  uint64_t rows;
  uint64_t bytes; /* its part of the setting tables.bytes_max */
} tercet_table_status;

/* When a row expires, or when a delayed event is due. Start with `tercet_due due = {0};`. */
typedef struct tercet_due {
  int kind; /* TERCET_AFTER or TERCET_AT */
  int64_t ns;
  /* Only for a delayed event: 1 to 1,024 bytes, or NULL. It replaces a waiting timer with the same topic and name. */
  tercet_bytes name;
} tercet_due;
enum {
  TERCET_AFTER = 1, /* `ns` is a delay. In the result of a read, it is the time that is left */
  TERCET_AT = 2     /* `ns` is a Unix time. A time in the past is due at once */
};

/* A delayed event that waits. */
typedef struct tercet_timer {
  tercet_bytes topic, body;
  tercet_due due;  /* without a name, it has one that begins with '~' */
  uint64_t offset; /* of the event that has set the timer */
} tercet_timer;

/* A condition of a transaction. Start with `tercet_condition condition = {0};`. */
typedef struct tercet_condition {
  tercet_bytes table, key;
  uint64_t offset;      /* the key's row must have exactly this offset. 0: the key must have no row */
  uint8_t reserved[24]; /* 0 */
} tercet_condition;

/* A write of a transaction. Start with `tercet_write write = {0};`, and set only the fields of its kind. */
typedef struct tercet_write {
  int kind;
  tercet_bytes topic; /* or the table */
  tercet_bytes key;   /* of a row; or the name of the timer to cancel */
  tercet_bytes body;  /* or the value of a row */
  const tercet_options *options;
  tercet_due due;
  uint8_t reserved[32]; /* 0 */
} tercet_write;
enum {
  TERCET_WRITE_PUT = 1,    /* `topic`, `key` and `body`. With `due`, the row expires */
  TERCET_WRITE_DELETE = 2, /* `topic` and `key` */
  TERCET_WRITE_SEND = 3,   /* `topic`, `body`, and `options` or NULL. With `due`, the event is delayed */
  TERCET_WRITE_CANCEL = 4  /* `topic` and `key` */
};

/* The cluster has written a transaction durably. */
typedef struct tercet_committed {
  uint64_t offset;      /* of the first write. The other writes follow without a gap */
  uint8_t is_duplicate; /* 1: the id was known, so nothing was written, and `offset` is that of the original */
  uint8_t reserved[23];
} tercet_committed;

typedef struct tercet_cluster tercet_cluster;
typedef struct tercet_publisher tercet_publisher;
typedef struct tercet_shared_publisher tercet_shared_publisher;
typedef struct tercet_caller tercet_caller;
typedef struct tercet_service tercet_service;
typedef struct tercet_subscriber tercet_subscriber;
typedef struct tercet_consumer tercet_consumer;
typedef struct tercet_table tercet_table;
typedef struct tercet_watcher tercet_watcher;
typedef struct tercet_timers tercet_timers;
typedef struct tercet_lock tercet_lock;
typedef struct tercet_transactions tercet_transactions;

/* Cluster: where the nodes are. `servers` is a list such as "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001". This
 * connects to nothing. Clients copy the settings when you open them, so you can free the cluster first. */
int tercet_cluster_new(const char *servers, tercet_cluster **cluster);
/* Uses TLS with this file, which `tercet certs` creates. */
int tercet_cluster_set_tls_cert(tercet_cluster *cluster, const char *path);
/* Uses TLS with a certificate, its key and the cluster's CA in separate files. */
int tercet_cluster_set_tls_files(tercet_cluster *cluster, const char *cert, const char *key, const char *ca);
/* How long a call waits without any progress before it returns TERCET_UNAVAILABLE. Default: 30,000. */
int tercet_cluster_set_timeout(tercet_cluster *cluster, int64_t timeout_ms);
/* Calls that wait spin for this long before they sleep. That needs a free core. Default: 0. Negative: they never
 * sleep. A signal alone doesn't end a call while it spins; `wake` and `check` do. */
int tercet_cluster_set_spin_ns(tercet_cluster *cluster, int64_t spin_ns);
/* Not 0: publishers and consumers wait through an outage of any length. In place of each temporary error, they
 * print a warning and continue to wait. Calls with a timeout of their own still return after it. */
int tercet_cluster_set_retry_forever(tercet_cluster *cluster, int retry_forever);
/* The name of this client in the logs of the nodes. */
int tercet_cluster_set_client_name(tercet_cluster *cluster, const char *name);
/* Calls that wait run `check` on their own thread, at least every 100 ms. 0 ends the call with TERCET_INTERRUPTED.
 * `check` must not use the client that runs it, and must not throw exceptions. */
int tercet_cluster_set_check(tercet_cluster *cluster, int (*check)(void *context), void *context);
/* The offset of the last event; 0: the log is empty. */
int tercet_cluster_last_offset(tercet_cluster *cluster, uint64_t *offset);
/* The offset of the first event that was written at this time or later. If retention has deleted events of that
 * time, this logs a warning, and returns the oldest event. */
int tercet_cluster_offset_at(tercet_cluster *cluster, uint64_t unix_ns, uint64_t *offset);
/* The same for the start of a reader of 1 to 32 filters. It also finds the events of kept topics in the archive.
 * Deleted events are the error TERCET_NOT_FOUND. */
int tercet_cluster_offset_since_in(tercet_cluster *cluster, const char *const *filters, size_t count,
                                   uint64_t unix_ns, uint64_t *offset);
/* Asks the service that runs in the nodes. The answer includes the event at `offset`; with 0, all events that
 * were acknowledged before this call. `answer` is valid until this thread asks again or ends. Don't free it.
 * The cluster keeps the connections for later queries, until you free it or change a setting. */
int tercet_cluster_query(tercet_cluster *cluster, const char *service, tercet_bytes request, uint64_t offset,
                         tercet_bytes *answer);
/* Returns the number of tables that have rows and that this client may read. `tables` gets the first `tables_max` of
 * them, sorted by name. */
int tercet_cluster_tables(tercet_cluster *cluster, tercet_table_status *tables, size_t tables_max);
void tercet_cluster_free(tercet_cluster *cluster);

/* Publisher: writes each event once, also if a node fails meanwhile. Open it once, and keep it. Only one publisher
 * at a time can use a name. NULL: a random name. In the calls below, `options`, `sequence` and `ack` can be NULL. */
int tercet_publisher_open(tercet_cluster *cluster, const char *name, tercet_publisher **publisher);
/* Doesn't wait for the acknowledgement, but while too many events are in flight. Flush before the program ends. */
int tercet_publisher_send(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                          const tercet_options *options, uint64_t *sequence);
/* Never waits. 1: it was sent. 0: too many events are in flight. */
int tercet_publisher_try_send(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                              const tercet_options *options, uint64_t *sequence);
/* Returns when the event is durable. */
int tercet_publisher_publish(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                             const tercet_options *options, tercet_ack *ack);
/* Like `send`, for an event that puts a row into a table, or deletes one. */
int tercet_publisher_put(tercet_publisher *publisher, tercet_bytes table, tercet_bytes key, tercet_bytes value,
                         uint64_t *sequence);
int tercet_publisher_delete(tercet_publisher *publisher, tercet_bytes table, tercet_bytes key, uint64_t *sequence);
/* Waits for acknowledgements, and returns their number. Others remain for the next call. With `acks` NULL, all are
 * dropped. */
int tercet_publisher_poll(tercet_publisher *publisher, int64_t timeout_ms, tercet_ack *acks, size_t acks_max);
int tercet_publisher_poll_ns(tercet_publisher *publisher, int64_t timeout_ns, tercet_ack *acks, size_t acks_max);
/* Returns when all events are durable. After TERCET_UNAVAILABLE, call it again. */
int tercet_publisher_flush(tercet_publisher *publisher);
/* Flushes, and frees the publisher, also after an error. */
int tercet_publisher_close(tercet_publisher *publisher);
/* The number of events without an acknowledgement. */
int tercet_publisher_in_flight(tercet_publisher *publisher);
/* The sequence of the next event. After opening: how many events the cluster has from this name, plus 1. */
int tercet_publisher_next_sequence(tercet_publisher *publisher, uint64_t *sequence);
/* Events with a lower sequence than the cluster expects are acknowledged as duplicates, and not written. */
int tercet_publisher_set_next_sequence(tercet_publisher *publisher, uint64_t sequence);
/* 1: each event leaves during the call that sends it, which lowers the highest rate. 0, the default: while an earlier
 * event has no acknowledgement, an event waits a few milliseconds for others. A shared publisher keeps this option.
 * Bytes that don't fit into the socket or the shared memory always wait. */
int tercet_publisher_set_no_delay(tercet_publisher *publisher, int no_delay);
/* 1: the connection to the leader uses shared memory. 0: it uses TCP, or there is none. */
int tercet_publisher_uses_shared_memory(tercet_publisher *publisher);
/* For an event loop. From now on, the publisher works only during calls, and has no thread. */
int tercet_publisher_fd(tercet_publisher *publisher);
/* 1: poll now. 0: first wait until the descriptor is readable. Call it before each wait. */
int tercet_publisher_arm(tercet_publisher *publisher);
/* Ends the current or the next `poll` that waits. */
int tercet_publisher_wake(tercet_publisher *publisher);
/* Waits for acknowledgements, up to the cluster's timeout. */
void tercet_publisher_free(tercet_publisher *publisher);

/* Shared publisher: for any number of threads. This frees `publisher`, also after an error. */
int tercet_publisher_share(tercet_publisher *publisher, tercet_shared_publisher **shared);
int tercet_shared_publisher_send(tercet_shared_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                 const tercet_options *options, uint64_t *sequence);
int tercet_shared_publisher_publish(tercet_shared_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                    const tercet_options *options, tercet_ack *ack);
int tercet_shared_publisher_put(tercet_shared_publisher *publisher, tercet_bytes table, tercet_bytes key,
                                tercet_bytes value, uint64_t *sequence);
int tercet_shared_publisher_delete(tercet_shared_publisher *publisher, tercet_bytes table, tercet_bytes key,
                                   uint64_t *sequence);
int tercet_shared_publisher_flush(tercet_shared_publisher *publisher);
/* 1: the connection to the leader uses shared memory. 0: it uses TCP, or there is none. */
int tercet_shared_publisher_uses_shared_memory(tercet_shared_publisher *publisher);
void tercet_shared_publisher_free(tercet_shared_publisher *publisher);

/* Caller: publishes requests, and gets the replies of the service that runs in the nodes. The service applies each
 * call once, also if a node fails meanwhile. This frees `publisher`, also after an error. */
int tercet_publisher_into_caller(tercet_publisher *publisher, const char *service, tercet_caller **caller);
/* Waits for the reply. TERCET_REJECTED, TERCET_REPLY_FORGOTTEN and TERCET_ID_REUSED concern only this call: `reply`
 * then has its sequence and offset, and the service's error as its body. After other errors, `reply` is NULL.
 * TERCET_NOT_ACKNOWLEDGED: the service may still apply the call, and `poll` returns its reply. */
int tercet_caller_call(tercet_caller *caller, tercet_bytes topic, tercet_bytes body, const tercet_options *options,
                       const tercet_reply **reply);
/* As for a publisher. At first only a few calls can be in flight; small replies allow more. */
int tercet_caller_send(tercet_caller *caller, tercet_bytes topic, tercet_bytes body, const tercet_options *options,
                       uint64_t *sequence);
int tercet_caller_try_send(tercet_caller *caller, tercet_bytes topic, tercet_bytes body,
                           const tercet_options *options, uint64_t *sequence);
/* The result of the oldest call that you have sent. 1: `reply` is its reply. 0: it has not arrived yet, or `wake` has
 * ended the wait. Errors are as for `call`. */
int tercet_caller_poll(tercet_caller *caller, int64_t timeout_ms, const tercet_reply **reply);
int tercet_caller_poll_ns(tercet_caller *caller, int64_t timeout_ns, const tercet_reply **reply);
/* The number of calls whose results you haven't got yet. */
int tercet_caller_in_flight(tercet_caller *caller);
/* As for a publisher. */
int tercet_caller_uses_shared_memory(tercet_caller *caller);
int tercet_caller_fd(tercet_caller *caller);
int tercet_caller_arm(tercet_caller *caller);
int tercet_caller_wake(tercet_caller *caller);
int tercet_caller_close(tercet_caller *caller);
void tercet_caller_free(tercet_caller *caller);

/* Subscriber: reads events in order. `start` is "earliest", "latest", an offset, or a position of
 * tercet_subscriber_position(). `filter` is a topic, a prefix that ends in '*', or "" for all events. */
int tercet_subscriber_open(tercet_cluster *cluster, const char *start, const char *filter,
                           tercet_subscriber **subscriber);
/* The same with 1 to 32 filters. Events keep the order of the log. */
int tercet_subscriber_open_list(tercet_cluster *cluster, const char *start, const char *const *filters,
                                size_t count, tercet_subscriber **subscriber);
/* The same for the events with exactly this key. The node finds them without reading the whole log. */
int tercet_subscriber_open_key(tercet_cluster *cluster, const char *start, const char *const *filters,
                               size_t count, tercet_bytes key, tercet_subscriber **subscriber);
/* Ends before the event with this offset. It can be in the future. `next` then returns 0 without waiting. */
int tercet_subscriber_end_before(tercet_subscriber *subscriber, uint64_t offset);
/* Ends before the first event that is written at this time or later. */
int tercet_subscriber_end_before_time(tercet_subscriber *subscriber, uint64_t unix_ns);
/* 1: it has returned all events before its end. */
int tercet_subscriber_has_ended(tercet_subscriber *subscriber);
/* 1: `event` is the next one. 0: none has arrived yet, `wake` has ended the call, or the subscriber has ended. */
int tercet_subscriber_next(tercet_subscriber *subscriber, int64_t timeout_ms,
                           const tercet_stored_event **event);
int tercet_subscriber_next_ns(tercet_subscriber *subscriber, int64_t timeout_ns,
                              const tercet_stored_event **event);
/* The offset of the next event. */
int tercet_subscriber_offset(tercet_subscriber *subscriber, uint64_t *offset);
/* The place of the next event, as a text that also names the cluster. Store it to continue there later. */
int tercet_subscriber_position(tercet_subscriber *subscriber, const char **position);
/* 1: the connection to its node uses shared memory. 0: it uses TCP, or there is none. */
int tercet_subscriber_uses_shared_memory(tercet_subscriber *subscriber);
int tercet_subscriber_fd(tercet_subscriber *subscriber);
/* 1: call `next` now, with a timeout of 0. 0: first wait until the descriptor is readable. Call it before each
 * wait. */
int tercet_subscriber_arm(tercet_subscriber *subscriber);
int tercet_subscriber_wake(tercet_subscriber *subscriber);
void tercet_subscriber_free(tercet_subscriber *subscriber);

/* Consumer: a subscriber whose position the cluster stores. So it continues where it stopped, on any machine. While
 * another program uses the name, this one stands by and gets no events. `start` is only for a new name. */
int tercet_consumer_open(tercet_cluster *cluster, const char *name, const char *start, const char *filter,
                         tercet_consumer **consumer);
/* The same, but all programs with this name share the events. Those with the same attribute "key" are handled one
 * after the other, in order. */
int tercet_consumer_open_shared(tercet_cluster *cluster, const char *name, const char *start,
                                const char *filter, tercet_consumer **consumer);
/* Both with 1 to 32 filters. */
int tercet_consumer_open_list(tercet_cluster *cluster, const char *name, const char *start,
                              const char *const *filters, size_t count, tercet_consumer **consumer);
int tercet_consumer_open_shared_list(tercet_cluster *cluster, const char *name, const char *start,
                                     const char *const *filters, size_t count, tercet_consumer **consumer);
/* Like `tercet consumer reset`. `to` is a start or "next", `filters` are its new topics, and `state` is its new table
 * or "". Each of them can be NULL, and then stays as it is. With `force`, it goes back although its state has rows.
 * `offset` gets its new position, and can be NULL. */
int tercet_cluster_reset_consumer(tercet_cluster *cluster, const char *name, const char *to,
                                  const char *const *filters, size_t count, const char *state, int force,
                                  uint64_t *offset);
/* Like `tercet consumer delete`. With `force`, its state can have rows, which stay. */
int tercet_cluster_delete_consumer(tercet_cluster *cluster, const char *name, int force);
/* After this many failed attempts, an event goes to the topic NAME.dead-letter. 0: never. Default: 5, and more in an
 * outage. */
int tercet_consumer_set_attempts(tercet_consumer *consumer, uint32_t attempts);

/* Exactly once. `begin` starts an attempt to process the next event. Send any outputs, then call `commit`, `fail`
 * or `reject`. Without any of them, the attempt has failed, and `begin` returns the same event again. 1: `event` is
 * valid until the end of the attempt. 0: no attempt could begin yet, or `wake` has ended the call. */
int tercet_consumer_begin(tercet_consumer *consumer, int64_t timeout_ms, const tercet_stored_event **event);
int tercet_consumer_begin_ns(tercet_consumer *consumer, int64_t timeout_ns, const tercet_stored_event **event);
int tercet_consumer_send(tercet_consumer *consumer, tercet_bytes topic, tercet_bytes body,
                         const tercet_options *options);
/* During an attempt. 1: other programs may have handled events since the last one that this program has finished,
 * or before its first one. So read the state that you keep in memory again. */
int tercet_consumer_is_takeover(tercet_consumer *consumer);
/* The cluster writes the outputs together with the new position, or not at all. If a call for the outputs has
 * returned an error, this is `fail` with that error: nothing of the attempt is stored. */
int tercet_consumer_commit(tercet_consumer *consumer);
/* Drops the outputs. The event comes again after 0.1, 1, 5 and 10 seconds. */
int tercet_consumer_fail(tercet_consumer *consumer, const char *error);
/* Like `fail`, but no attempt can succeed: the event goes to NAME.dead-letter at once. */
int tercet_consumer_reject(tercet_consumer *consumer, const char *reason);
/* Call it when `wake` has ended `begin` and the program stops. Stores the position, for at most a second, and returns
 * an error if the cluster has refused the last outputs. */
int tercet_consumer_end_run(tercet_consumer *consumer);

/* Like `begin`, for a batch of up to `events_max` events. Returns their number. After the first one, it waits at
 * most `wait_ms` for more. If `timeout_ms` ends earlier, it returns 0, and the next call continues to collect.
 * `commit` ends the whole batch. The outputs of each event are written with its own position, so after a crash only
 * a part of the batch may come again. After `fail`, it comes once more, and then in halves until one event fails
 * alone. After `reject`, the halves come at once. */
int tercet_consumer_begin_batch(tercet_consumer *consumer, size_t events_max, int64_t wait_ms, int64_t timeout_ms);
int tercet_consumer_begin_batch_ns(tercet_consumer *consumer, size_t events_max, int64_t wait_ns, int64_t timeout_ns);
/* The event at this place, from 0. It is valid until the end of the batch. */
int tercet_consumer_batch_event(tercet_consumer *consumer, size_t place, const tercet_stored_event **event);
/* Like `send`, for the event at this place. */
int tercet_consumer_send_for(tercet_consumer *consumer, size_t place, tercet_bytes topic, tercet_bytes body,
                             const tercet_options *options);

/* The current event or batch isn't done, and comes again. It doesn't count as a failed attempt. */
int tercet_consumer_give_back(tercet_consumer *consumer);
/* The same, and other programs can take over, until this one asks for an event again. */
int tercet_consumer_release(tercet_consumer *consumer);

/* At least once, without outputs. Each call marks the event before it as done, so don't collect events with it. */
int tercet_consumer_next(tercet_consumer *consumer, int64_t timeout_ms, const tercet_stored_event **event);
int tercet_consumer_next_ns(tercet_consumer *consumer, int64_t timeout_ns, const tercet_stored_event **event);
/* Marks the last event as done, and returns when the position is stored. */
int tercet_consumer_flush(tercet_consumer *consumer);
/* 1: the connection for its events uses shared memory. 0: it uses TCP, or there is none. */
int tercet_consumer_uses_shared_memory(tercet_consumer *consumer);

int tercet_consumer_fd(tercet_consumer *consumer);
/* 1: call `begin` or `next` now, with a timeout of 0. 0: first wait until the descriptor is readable. Call it
 * before each wait. */
int tercet_consumer_arm(tercet_consumer *consumer);
int tercet_consumer_wake(tercet_consumer *consumer);
/* Stores the position, for at most a second. */
void tercet_consumer_free(tercet_consumer *consumer);

/* Table: the last value of each key. Nobody creates it, and it connects at its first call. The open tables of a
 * cluster share their connections, so keep one open. A key has 1 to 1,024 bytes. */
int tercet_table_open(tercet_cluster *cluster, const char *name, tercet_table **table);
/* 1: `row` is the key's row. 0: it has none. The answer includes the event at `offset`; with 0, all events that were
 * acknowledged before this call. The row's key and value can be arguments of the next call. */
int tercet_table_get(tercet_table *table, tercet_bytes key, uint64_t offset, const tercet_row **row);
/* All rows whose keys begin with `prefix`, ordered by key. They are exactly the table at one offset. */
int tercet_table_list(tercet_table *table, tercet_bytes prefix, const tercet_row **rows, size_t *count);
/* These return when the change is durable. `offset` gets that of its event, and can be NULL. After
 * TERCET_NOT_ACKNOWLEDGED, the change may be stored or not, so read the row again. After other errors, it is not. */
int tercet_table_put(tercet_table *table, tercet_bytes key, tercet_bytes value, uint64_t *offset);
int tercet_table_delete(tercet_table *table, tercet_bytes key, uint64_t *offset);
/* The same, if the key's row has exactly the offset `if_offset`. Otherwise: TERCET_CONFLICT. For a put, 0 means that
 * the key must have no row. */
int tercet_table_put_if(tercet_table *table, tercet_bytes key, tercet_bytes value, uint64_t if_offset,
                        uint64_t *offset);
int tercet_table_delete_if(tercet_table *table, tercet_bytes key, uint64_t if_offset, uint64_t *offset);
/* These delete the rows whose keys begin with `prefix`, which must not be empty, or all rows. `count` gets their
 * number, and can be NULL. The rows go one after the other. After an error, call it again for the others. */
int tercet_table_delete_prefix(tercet_table *table, tercet_bytes prefix, uint64_t *count);
int tercet_table_clear(tercet_table *table, uint64_t *count);
/* With 1, its writes may change the state of a consumer, whose program then gets an error. */
int tercet_table_set_force(tercet_table *table, int force);
/* Watchers and consumers of the table continue. */
void tercet_table_free(tercet_table *table);

/* Watcher: returns the rows of `list` as TERCET_PUT, then TERCET_CAUGHT_UP once, and then each change. */
int tercet_table_watch(tercet_table *table, tercet_bytes prefix, tercet_watcher **watcher);
enum {
  TERCET_PUT = 1,
  TERCET_DELETE = 2,   /* the row has no value */
  TERCET_CAUGHT_UP = 3 /* the row has only an offset: the last event that the rows so far include */
};
/* Whether a stored event with this topic and these attributes is a TERCET_PUT or a TERCET_DELETE of its `key`, in
 * the table that has the topic as its name. 0: it is no row. */
int tercet_event_change(tercet_bytes topic, const tercet_attribute *attributes, size_t attribute_count);
/* Returns one of these. 0: no change has arrived yet, or `wake` has ended the call. After TERCET_NOT_FOUND, retention
 * has deleted changes: forget all rows, and watch again. */
int tercet_watcher_next(tercet_watcher *watcher, int64_t timeout_ms, const tercet_row **row);
int tercet_watcher_next_ns(tercet_watcher *watcher, int64_t timeout_ns, const tercet_row **row);
/* As for a subscriber. */
int tercet_watcher_fd(tercet_watcher *watcher);
int tercet_watcher_arm(tercet_watcher *watcher);
int tercet_watcher_wake(tercet_watcher *watcher);
void tercet_watcher_free(tercet_watcher *watcher);

/* Like tercet_consumer_open_list(), for a consumer whose state is this table. Only it may write the table. */
int tercet_table_consumer(tercet_table *table, const char *name, const char *start, const char *const *filters,
                          size_t count, tercet_consumer **consumer);
/* The same for a shared consumer. An event can use a row only if the row's key, up to its first '|', is the event's
 * key. */
int tercet_table_shared_consumer(tercet_table *table, const char *name, const char *start,
                                 const char *const *filters, size_t count, tercet_consumer **consumer);
/* During an attempt: reads the state, with all earlier puts except those of failed attempts. 1: `value` is valid until
 * the next `get` or the end of the attempt. 0: the key has no row. If the cluster doesn't answer, the attempt stores
 * nothing and doesn't count: `commit` and `fail` then return the same error. */
int tercet_consumer_get(tercet_consumer *consumer, tercet_bytes table, tercet_bytes key, tercet_bytes *value);
/* The same for the event at this place of a batch. It sees the puts of the events up to there. Use the state for one
 * event after the other: after a later event has used it, `get_for`, `put` and `delete` of an earlier one fail. */
int tercet_consumer_get_for(tercet_consumer *consumer, size_t place, tercet_bytes table, tercet_bytes key,
                            tercet_bytes *value);
/* Like `send_for`, for an event that puts a row into any table, or deletes one. Without a batch, `place` is 0. */
int tercet_consumer_put(tercet_consumer *consumer, size_t place, tercet_bytes table, tercet_bytes key,
                        tercet_bytes value);
int tercet_consumer_delete(tercet_consumer *consumer, size_t place, tercet_bytes table, tercet_bytes key);

/* Time (docs/TIME.md). A timer fires exactly once and never early, unless it was cancelled or replaced before.
 * These are like `send` and `publish`, but readers get the event when it is due. */
int tercet_publisher_send_later(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                const tercet_options *options, tercet_due due, uint64_t *sequence);
int tercet_publisher_publish_later(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                   const tercet_options *options, tercet_due due, tercet_ack *ack);
int tercet_shared_publisher_send_later(tercet_shared_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                       const tercet_options *options, tercet_due due, uint64_t *sequence);
int tercet_shared_publisher_publish_later(tercet_shared_publisher *publisher, tercet_bytes topic, tercet_bytes body,
                                          const tercet_options *options, tercet_due due, tercet_ack *ack);
int tercet_consumer_send_later(tercet_consumer *consumer, size_t place, tercet_bytes topic, tercet_bytes body,
                               const tercet_options *options, tercet_due due);
/* Like `send`, for an event that cancels the timer with this name. It may have fired before. */
int tercet_publisher_cancel(tercet_publisher *publisher, tercet_bytes topic, tercet_bytes name, uint64_t *sequence);
int tercet_shared_publisher_cancel(tercet_shared_publisher *publisher, tercet_bytes topic, tercet_bytes name,
                                   uint64_t *sequence);
int tercet_consumer_cancel(tercet_consumer *consumer, size_t place, tercet_bytes topic, tercet_bytes name);

/* Timers: the delayed events that wait. It shares the connections of the open tables. */
int tercet_timers_open(tercet_cluster *cluster, tercet_timers **timers);
/* The next `count_max` timers, the earliest first. `filter` is a topic, or a prefix that ends in '*'. */
int tercet_timers_list(tercet_timers *timers, const char *filter, size_t count_max, const tercet_timer **found,
                       size_t *count);
/* The attribute "key" of the event at this place of the last list, from 0. It returns 1, or 0 if the event has none. */
int tercet_timers_key(tercet_timers *timers, size_t place, tercet_bytes *key);
/* 1: its event is never published. 0: there is no such timer, for example because it has fired. */
int tercet_timers_cancel(tercet_timers *timers, tercet_bytes topic, tercet_bytes name);
void tercet_timers_free(tercet_timers *timers);

/* Like `put` and `put_if`, but the cluster deletes the row when it is due. A later put replaces that time, or removes
 * it. The state of a consumer can't have such rows. */
int tercet_table_put_expiring(tercet_table *table, tercet_bytes key, tercet_bytes value, tercet_due expiry,
                              uint64_t *offset);
int tercet_table_put_expiring_if(tercet_table *table, tercet_bytes key, tercet_bytes value, tercet_due expiry,
                                 uint64_t if_offset, uint64_t *offset);
int tercet_publisher_put_expiring(tercet_publisher *publisher, tercet_bytes table, tercet_bytes key,
                                  tercet_bytes value, tercet_due expiry, uint64_t *sequence);
int tercet_shared_publisher_put_expiring(tercet_shared_publisher *publisher, tercet_bytes table, tercet_bytes key,
                                         tercet_bytes value, tercet_due expiry, uint64_t *sequence);
int tercet_consumer_put_expiring(tercet_consumer *consumer, size_t place, tercet_bytes table, tercet_bytes key,
                                 tercet_bytes value, tercet_due expiry);
/* The expiry of the row at this place of the last `get` or `list`, from 0, or of the watcher's last TERCET_PUT. They
 * return its kind, or 0 if the row doesn't expire. */
int tercet_table_expiry(tercet_table *table, size_t place, tercet_due *expiry);
int tercet_watcher_expiry(tercet_watcher *watcher, tercet_due *expiry);
/* 1: the cluster has written the watcher's last TERCET_DELETE, because its row was due. */
int tercet_watcher_was_expiry(tercet_watcher *watcher);
/* The same for a stored event, with the result of tercet_event_change(). */
int tercet_event_is_expiry(tercet_bytes producer, int change);
/* 1: the stored event only sets or ends a timer, which only a filter for tercet.later. selects. The delayed event comes
 * later, in its own topic. `change` is the result of tercet_event_change(). */
int tercet_event_is_timer_row(tercet_bytes topic, int change);

/* Lock: a row that expires after `expiry_ms`, which is at least 100, and that a thread renews. 1: this program has it.
 * 0: another one has had it for `wait_ms`. */
int tercet_table_lock(tercet_table *table, tercet_bytes key, int64_t expiry_ms, int64_t wait_ms, tercet_lock **lock);
/* The fencing token: each later holder has a higher one. Pass it to whatever the lock protects. */
int tercet_lock_token(tercet_lock *lock, uint64_t *token);
/* 1 or 0. It turns 0 before the lock can have expired, and stays so. Call it before each step of the work. */
int tercet_lock_is_held(tercet_lock *lock);
/* 1: it is lost or released. 0: it is still held after this time. */
int tercet_lock_wait_until_lost(tercet_lock *lock, int64_t timeout_ms);
/* TERCET_CONFLICT: it was lost before, so another program may have worked at the same time. */
int tercet_lock_release(tercet_lock *lock);
/* Releases it too. */
void tercet_lock_free(tercet_lock *lock);

/* Transactions (docs/TRANSACTIONS.md). The handle connects at its first call. Open it once, and keep it. */
int tercet_transactions_open(tercet_cluster *cluster, tercet_transactions **transactions);
/* Stores 1 to 1024 writes together, if all of up to 16 conditions hold. Otherwise: TERCET_CONFLICT. It returns when the
 * writes are durable. `id` has 1 to 255 bytes, or is {NULL, 0}. `committed` can be NULL.
 * After TERCET_NOT_ACKNOWLEDGED, the transaction may be stored or not; with an id, it is safe to repeat. After other
 * errors, this call has stored nothing. */
int tercet_transactions_commit(tercet_transactions *transactions, tercet_bytes id, const tercet_condition *conditions,
                               size_t condition_count, const tercet_write *writes, size_t write_count,
                               tercet_committed *committed);
/* The same, for writes that depend on what the program has read. A repetition of the id must have the same `input`,
 * and can have other writes. */
int tercet_transactions_commit_with_input(tercet_transactions *transactions, tercet_bytes id, tercet_bytes input,
                                          const tercet_condition *conditions, size_t condition_count,
                                          const tercet_write *writes, size_t write_count, tercet_committed *committed);
void tercet_transactions_free(tercet_transactions *transactions);

/* Service (docs/SERVICES.md): a state machine in a process that a node has started. For one thread. */
enum {
  TERCET_TASK_APPLY = 1, /* Apply `event`. Add its outputs, and the reply if it is a call. */
  TERCET_TASK_QUERY = 2, /* `bytes` is a request. Write the answer, and change nothing. */
  TERCET_TASK_HASH = 3,  /* Set a hash of the state. Without one, equal states must save equal bytes. */
  TERCET_TASK_SAVE = 4,  /* Write the state. */
  TERCET_TASK_LOAD = 5   /* Replace the state by the one in `bytes`. */
};
/* Takes over the standard input. `version` names the build in up to 64 bytes. NULL: a checksum of the program. */
int tercet_service_open(const char *version, tercet_service **service);
/* Ends the last task, waits for the next one, and returns its kind. 0: the node has stopped, so exit. After an error,
 * exit too. `event` and `bytes` are valid until the next call of this function. */
int tercet_service_next(tercet_service *service, const tercet_stored_event **event, tercet_bytes *bytes);
/* The outputs of TERCET_TASK_APPLY. An error of these functions fails the task. */
int tercet_service_reply(tercet_service *service, tercet_bytes body);
int tercet_service_send(tercet_service *service, tercet_bytes topic, tercet_bytes body, const tercet_options *options);
int tercet_service_send_later(tercet_service *service, tercet_bytes topic, tercet_bytes body,
                              const tercet_options *options, tercet_due due);
int tercet_service_cancel(tercet_service *service, tercet_bytes topic, tercet_bytes name);
int tercet_service_put(tercet_service *service, tercet_bytes table, tercet_bytes key, tercet_bytes value);
int tercet_service_put_expiring(tercet_service *service, tercet_bytes table, tercet_bytes key, tercet_bytes value,
                                tercet_due expiry);
int tercet_service_delete(tercet_service *service, tercet_bytes table, tercet_bytes key);
/* Appends to the answer of TERCET_TASK_QUERY, or to the state of TERCET_TASK_SAVE. */
int tercet_service_write(tercet_service *service, tercet_bytes bytes);
int tercet_service_set_hash(tercet_service *service, uint64_t hash);
/* Fails the task. An event loses its outputs and becomes a dead letter, and its caller gets TERCET_REJECTED. Changes of
 * the state are not undone, so check first. */
int tercet_service_fail(tercet_service *service, tercet_bytes reason);
void tercet_service_free(tercet_service *service);

/* The next line of the library's log, or NULL. Until the first call, warnings go to standard error. */
const char *tercet_next_log_line(void);

#ifdef __cplusplus
}
#endif
#endif
