// The least time of a replicated commit without a flush, over the kernel's TCP. `perf/replicated.py` compiles and runs this program.
//
// The client sends 600 bytes to the leader, which passes them on to each follower. The first follower's answer of 64 bytes makes the
// leader answer the client. No process stores or checks anything, and none uses a poll.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { EVENT_BYTES = 600, ANSWER_BYTES = 64, FOLLOWERS_MAX = 2, FIRST_CORE_ARGUMENT = 5 };
static const double NS_PER_S = 1e9;

// The end `near` is the one that is closer to the client.
typedef struct {
  int near, far;
} Link;

typedef union {
  long number;
  char bytes[EVENT_BYTES];
} Message;

static void check(bool is_done, const char *call) {
  if (!is_done) {
    perror(call);
    exit(1);
  }
}

static double read_clock_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (double)now.tv_sec * NS_PER_S + (double)now.tv_nsec;
}

static void pin(int core) {
  cpu_set_t cores;
  CPU_ZERO(&cores);
  CPU_SET((size_t)core, &cores);
  check(sched_setaffinity(0, sizeof cores, &cores) == 0, "sched_setaffinity");
}

static Link open_link(void) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  struct sockaddr *name = (struct sockaddr *)&address;
  socklen_t size = sizeof address;
  int listener = socket(AF_INET, SOCK_STREAM, 0);
  check(bind(listener, name, size) == 0 && listen(listener, 1) == 0 && getsockname(listener, name, &size) == 0, "listen");
  Link link = {.near = socket(AF_INET, SOCK_STREAM, 0)};
  check(connect(link.near, name, size) == 0, "connect");
  link.far = accept(listener, NULL, NULL);
  close(listener);
  const int on = 1;
  check(setsockopt(link.near, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "setsockopt");
  check(setsockopt(link.far, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "setsockopt");
  return link;
}

static void send_number(int end, long number, size_t bytes) {
  const Message message = {.number = number};
  check(send(end, message.bytes, bytes, 0) == (ssize_t)bytes, "send");
}

// Returns zero if no message waits. Messages are so small that they arrive whole.
static long receive_number(int end, size_t bytes) {
  Message message;
  return recv(end, message.bytes, bytes, MSG_DONTWAIT) == (ssize_t)bytes ? message.number : 0;
}

static _Noreturn void lead(Link client, const Link *followers, int count, bool yields) {
  for (long committed = 0;;) {
    const long event = receive_number(client.far, EVENT_BYTES);
    for (int place = 0; place < count && event; place++) send_number(followers[place].near, event, EVENT_BYTES);
    for (int place = 0; place < count && !event; place++) {
      const long stored = receive_number(followers[place].near, ANSWER_BYTES);
      if (stored > committed) {
        committed = stored;
        send_number(client.far, committed, ANSWER_BYTES);
      }
    }
    if (yields) sched_yield();
  }
}

static _Noreturn void follow(Link leader, bool yields) {
  for (;;) {
    const long event = receive_number(leader.far, EVENT_BYTES);
    if (event) send_number(leader.far, event, ANSWER_BYTES);
    if (yields) sched_yield();
  }
}

static int compare_times(const void *one, const void *other) {
  const double difference = *(const double *)one - *(const double *)other;
  return (difference > 0) - (difference < 0);
}

// Latency counts from the scheduled send time.
static void measure(Link leader, double rate, double warmup_s, double seconds) {
  const long skipped = (long)(rate * warmup_s);
  const size_t count = (size_t)(rate * seconds);
  double *times_us = calloc(count, sizeof *times_us);
  check(times_us != NULL, "calloc");
  const double start_ns = read_clock_ns();
  for (long number = 1; number <= skipped + (long)count; number++) {
    const double due_ns = start_ns + (double)number * NS_PER_S / rate;
    while (read_clock_ns() < due_ns) sched_yield();
    send_number(leader.near, number, EVENT_BYTES);
    do sched_yield();
    while (receive_number(leader.near, ANSWER_BYTES) < number);
    if (number > skipped) times_us[number - skipped - 1] = (read_clock_ns() - due_ns) / 1000;
  }
  const double achieved = (double)(skipped + (long)count) * NS_PER_S / (read_clock_ns() - start_ns);
  qsort(times_us, count, sizeof *times_us, compare_times);
  printf("{\"p50_us\":%.2f,\"p99_us\":%.2f,\"achieved_per_s\":%.0f}\n", times_us[count / 2], times_us[count * 99 / 100], achieved);
  free(times_us);
}

int main(int argc, char **argv) {
  const int followers = argc - FIRST_CORE_ARGUMENT - 1;
  if (followers < 1 || followers > FOLLOWERS_MAX || atof(argv[1]) * atof(argv[3]) < 1) {
    fputs("usage: floor RATE WARMUP_SECONDS SECONDS CLIENT_CORE LEADER_CORE FOLLOWER_CORE [FOLLOWER_CORE]\n", stderr);
    return 2;
  }
  const int client_core = atoi(argv[4]);
  const Link client = open_link();
  Link links[FOLLOWERS_MAX];
  for (int place = 0; place < followers; place++) links[place] = open_link();
  for (int node = 0; node <= followers; node++) {
    const pid_t child = fork();
    check(child >= 0, "fork");
    if (child > 0) continue;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    const int core = atoi(argv[FIRST_CORE_ARGUMENT + node]);
    pin(core);
    if (node == 0) lead(client, links, followers, core == client_core);
    follow(links[node - 1], core == client_core);
  }
  pin(client_core);
  measure(client, atof(argv[1]), atof(argv[2]), atof(argv[3]));
}
