/* A driver in C, with only the commands for reading and repeating. tests/clients/main.rs describes them. No field of a command is encoded. */
#define _DEFAULT_SOURCE
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <tercet.h>

enum { FIELDS_MAX = 16, FIRST_FILTER = 5, WRITES_MAX = 4 };

static tercet_cluster *cluster;
static tercet_subscriber *subscriber;
static tercet_consumer *consumer;
static tercet_publisher *publisher;

/* The transaction that is being built. Its texts are never freed. */
static struct {
  tercet_bytes id, input;
  tercet_write writes[WRITES_MAX];
  tercet_options options[WRITES_MAX];
  tercet_attribute attributes[WRITES_MAX];
  size_t count;
} transaction;

/* The fields that follow `ok`. */
static char details[64];

static void print_field(tercet_bytes bytes) {
  const unsigned char *data = bytes.data;
  putchar(' ');
  for (size_t at = 0; at < bytes.size; at++) {
    if (data[at] > ' ' && data[at] < 127 && data[at] != '%')
      putchar(data[at]);
    else
      printf("%%%02x", data[at]);
  }
}

static void print_event(const tercet_stored_event *event) {
  printf("event %" PRIu64 " %" PRIu64 " %" PRIu64 " %d", event->offset, event->sequence,
         event->timestamp_unix_ns, event->priority);
  print_field(event->topic);
  print_field(event->producer);
  print_field(event->body);
}

static uint64_t number(const char *field) { return strtoull(field, NULL, 10); }

static int open_cluster(const char *servers, const char *timeout_ms) {
  tercet_cluster_free(cluster);
  cluster = NULL;
  int result = tercet_cluster_new(servers, &cluster);
  return result < 0 ? result : tercet_cluster_set_timeout(cluster, atoll(timeout_ms));
}

static int close_reader(void) {
  tercet_subscriber_free(subscriber);
  tercet_consumer_free(consumer);
  subscriber = NULL;
  consumer = NULL;
  return 0;
}

static int set_end(const char *end) {
  if (end[0] == '@') return tercet_subscriber_end_before_time(subscriber, number(end + 1));
  if (strcmp(end, "end") != 0) return tercet_subscriber_end_before(subscriber, number(end));
  uint64_t last = 0;
  int result = tercet_cluster_last_offset(cluster, &last);
  return result < 0 ? result : tercet_subscriber_end_before(subscriber, last + 1);
}

static int open_reader(const char *name, const char *key, const char *start, const char *end,
                       const char *const *filters, size_t count) {
  char offset_text[24];
  close_reader();
  if (start[0] == '@') {
    uint64_t offset = 0;
    int found = tercet_cluster_offset_since_in(cluster, filters, count, number(start + 1), &offset);
    if (found < 0) return found;
    snprintf(offset_text, sizeof offset_text, "%" PRIu64, offset);
    start = offset_text;
  }
  if (name[0] != '\0') return tercet_consumer_open_list(cluster, name, start, filters, count, &consumer);
  int result = key[0] == '\0'
                   ? tercet_subscriber_open_list(cluster, start, filters, count, &subscriber)
                   : tercet_subscriber_open_key(cluster, start, filters, count, tercet_text(key), &subscriber);
  return result < 0 ? result : set_end(end);
}

static tercet_bytes copy(const char *field) { return field ? tercet_text(strdup(field)) : (tercet_bytes){0}; }

/* `event` has the fields of an event, with at most one attribute. */
static int publish(const char *const *event, int waits) {
  const tercet_attribute attribute = {copy(event[4]), copy(event[5])};
  const tercet_options options = {.attributes = &attribute, .attribute_count = event[4] != NULL};
  if (!waits) return tercet_publisher_send(publisher, tercet_text(event[0]), tercet_text(event[1]), &options, NULL);
  tercet_ack ack = {0};
  const int result = tercet_publisher_publish(publisher, tercet_text(event[0]), tercet_text(event[1]), &options, &ack);
  snprintf(details, sizeof details, " %" PRIu64 " %" PRIu64 " %d", ack.sequence, ack.offset, ack.is_duplicate);
  return result;
}

static int commit_transaction(void) {
  tercet_transactions *transactions = NULL;
  tercet_committed committed = {0};
  int result = tercet_transactions_open(cluster, &transactions);
  if (result < 0) return result;
  result = tercet_transactions_commit_with_input(transactions, transaction.id, transaction.input, NULL, 0,
                                                 transaction.writes, transaction.count, &committed);
  tercet_transactions_free(transactions);
  snprintf(details, sizeof details, " %" PRIu64 " %d", committed.offset, committed.is_duplicate);
  return result;
}

static int call_transaction(const char *const *fields) {
  const size_t place = transaction.count;
  if (strcmp(fields[0], "tx_commit") == 0) return commit_transaction();
  if (strcmp(fields[0], "tx_new") == 0) {
    memset(&transaction, 0, sizeof transaction);
    transaction.id = copy(fields[1]);
    transaction.input = copy(fields[2]);
  } else if (strcmp(fields[0], "tx_send") == 0) {
    transaction.attributes[place] = (tercet_attribute){copy(fields[5]), copy(fields[6])};
    transaction.options[place] =
        (tercet_options){.attributes = &transaction.attributes[place], .attribute_count = fields[5] != NULL};
    transaction.writes[transaction.count++] = (tercet_write){
        .kind = TERCET_WRITE_SEND, .topic = copy(fields[1]), .body = copy(fields[2]), .options = &transaction.options[place]};
  } else {
    const tercet_due expiry = {.kind = TERCET_AFTER, .ns = atoll(fields[4]) * 1000000};
    transaction.writes[transaction.count++] = (tercet_write){
        .kind = TERCET_WRITE_PUT, .topic = copy(fields[1]), .key = copy(fields[2]), .body = copy(fields[3]), .due = expiry};
  }
  return 0;
}

/* Runs a command whose answer is `ok` or an error. */
static int call(const char *const *fields, size_t count) {
  const char *command = fields[0];
  if (strcmp(command, "cluster") == 0) return open_cluster(fields[1], fields[2]);
  if (strcmp(command, "reader") == 0)
    return open_reader(fields[1], fields[2], fields[3], fields[4], fields + FIRST_FILTER, count - FIRST_FILTER);
  if (strcmp(command, "close_reader") == 0) return close_reader();
  if (strcmp(command, "commit") == 0) return tercet_consumer_commit(consumer);
  if (strcmp(command, "flush_consumer") == 0) return tercet_consumer_flush(consumer);
  if (strcmp(command, "publisher") == 0) {
    tercet_publisher_free(publisher);
    return tercet_publisher_open(cluster, fields[1][0] ? fields[1] : NULL, &publisher);
  }
  if (strcmp(command, "set_next_sequence") == 0) return tercet_publisher_set_next_sequence(publisher, number(fields[1]));
  if (strcmp(command, "send") == 0) return publish(fields + 1, 0);
  if (strcmp(command, "publish") == 0) return publish(fields + 1, 1);
  if (strcmp(command, "flush") == 0) return tercet_publisher_flush(publisher);
  if (strncmp(command, "tx_", 3) == 0) return call_transaction(fields);
  abort();
}

static void answer(const char *const *fields, size_t count) {
  const tercet_stored_event *event = NULL;
  details[0] = '\0';
  const int is_next = strcmp(fields[0], "next") == 0;
  const int is_begin = strcmp(fields[0], "begin") == 0;
  const int result = is_next    ? tercet_subscriber_next(subscriber, atoll(fields[1]), &event)
                     : is_begin ? tercet_consumer_begin(consumer, atoll(fields[1]), &event)
                                : call(fields, count);
  if (result < 0) {
    printf("error %d", -result);
    print_field(tercet_text(tercet_error_text()));
  } else if (!is_next && !is_begin) {
    printf("ok%s", details);
  } else if (result == 0) {
    printf("none");
  } else {
    print_event(event);
  }
  putchar('\n');
}

int main(void) {
  char line[1024];
  setvbuf(stdout, NULL, _IOLBF, 0);
  puts("ready");
  while (fgets(line, sizeof line, stdin)) {
    const char *fields[FIELDS_MAX] = {0};
    size_t count = 0;
    line[strcspn(line, "\n")] = '\0';
    for (char *rest = line; rest && count < FIELDS_MAX; count++)
      fields[count] = strsep(&rest, " ");
    answer(fields, count);
  }
  close_reader();
  tercet_publisher_free(publisher);
  tercet_cluster_free(cluster);
}
