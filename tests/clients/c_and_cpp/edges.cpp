// Mistakes become errors, and waiting calls can be ended. The test gives the servers of a cluster, an address without a node,
// and that of a node with a service.
#include <atomic>
#include <csignal>
#include <cstdlib>
#include <fcntl.h>
#include <filesystem>
#include <fstream>
#include <functional>
#include <iostream>
#include <poll.h>
#include <thread>
#include <tuple>
#include <unistd.h>

// As in Qt.
#define forever for (;;)
#include <tercet.hpp>
#undef forever

using namespace std::chrono_literals;

static void expect(bool is_true, const char *what) {
  if (is_true) return;
  std::cerr << what << " (last error: " << tercet_error_text() << ")" << std::endl;
  std::exit(1);
}

template <class Call> static tercet::error_kind kind_of(Call &&call) {
  try {
    call();
  } catch (const tercet::error &error) {
    return error.kind();
  }
  return tercet::error_kind{0};
}

static const tercet::subscriber *woken;
static std::string warning;

static void check_arguments(const tercet::cluster &cluster) {
  tercet_publisher *none = nullptr;
  expect(tercet_publisher_flush(none) == TERCET_BAD_INPUT, "there is no publisher");
  expect(tercet_publisher_open(nullptr, "p", &none) == TERCET_BAD_INPUT, "there is no cluster");
  expect(tercet_cluster_new(nullptr, nullptr) == TERCET_BAD_INPUT, "there is no place for the cluster");
  tercet_publisher_free(none);

  auto publisher = cluster.anonymous_publisher();
  for (tercet_bytes body : {tercet_bytes{nullptr, 1}, tercet_bytes{"x", static_cast<std::size_t>(-1)}}) {
    std::string_view view(static_cast<const char *>(body.data), body.size);
    expect(kind_of([&] { publisher.send("t", view); }) == tercet::error_kind::bad_input,
           "a bad body is sent");
  }
  expect(kind_of([&] { publisher.send("\xff", ""); }) == tercet::error_kind::bad_input,
         "a bad topic is sent");
  expect(kind_of([&] { cluster.subscribe(-1, ""); }) == tercet::error_kind::bad_input,
         "there is no offset -1");
  publisher.publish("t", "");
  publisher.close();
  expect(kind_of([&] { publisher.flush(); }) == tercet::error_kind::bad_input, "it is closed");
}

// An attempt that nobody ends has failed, and says why.
static void check_open_attempt(const char *servers) {
  tercet::next_log_line();  // From now on, the program takes the warnings.
  tercet::cluster cluster(servers);
  cluster.anonymous_publisher().publish("open", "");
  tercet_cluster *plain = nullptr;
  tercet_consumer *consumer = nullptr;
  const tercet_stored_event *event = nullptr;
  expect(tercet_cluster_new(servers, &plain) == 0 &&
             tercet_consumer_open(plain, "open", "earliest", "open", &consumer) == 0 &&
             tercet_consumer_set_attempts(consumer, 2) == 0,
         "a consumer opens");
  for (int attempt = 0; attempt < 2; attempt++)
    expect(tercet_consumer_begin(consumer, -1, &event) == 1, "an attempt begins");
  expect(tercet_consumer_begin(consumer, 0, &event) == 0, "there is no third attempt");
  tercet_consumer_free(consumer);
  tercet_cluster_free(plain);
  auto letters = cluster.subscribe(tercet::earliest, "open.dead-letter");
  auto letter = letters.next(tercet::forever);
  bool is_explained = false;
  for (const auto &attribute : letter->attributes)
    is_explained |= attribute.value.find("neither `commit` nor `fail`") != std::string_view::npos;
  expect(is_explained, "the dead letter says why");
  while (tercet::next_log_line()) {
  }
}

static std::string read_to_end(const tercet::cluster &cluster, const std::vector<std::string> &filters) {
  auto subscriber = cluster.subscribe_to(tercet::earliest, filters);
  subscriber.end_before(cluster.last_offset().value_or(0) + 1);
  std::string bodies;
  while (auto event = subscriber.next(tercet::forever))
    bodies += event->body;
  expect(subscriber.has_ended(), "the subscriber has ended");
  return bodies;
}

static void check_batches(const tercet::cluster &cluster) {
  auto publisher = cluster.anonymous_publisher();
  const auto now = std::chrono::system_clock::now();
  const auto start = cluster.offset_at(now);
  expect(cluster.offset_since_in({"rows.a", "rows.b"}, now) == start, "a filter finds the same start");
  for (const char *body : {"1", "x", "3", "4", "5", "6"})
    publisher.publish(*body == '3' ? "rows.a" : "rows.b", body);
  expect(kind_of([&] { cluster.subscribe_to(start, {}); }) == tercet::error_kind::bad_input, "a list is empty");
  auto early = cluster.subscribe(tercet::earliest, "rows.*");
  early.end_before_time(std::chrono::system_clock::now() - 24h);
  expect(!early.next(tercet::forever) && early.has_ended(), "all events are later");

  // An exception that ends `run` lets another program continue.
  auto first = cluster.consumer_of("rows", start, {"rows.a", "rows.b"});
  expect(first.begin_batch(2, tercet::forever, tercet::forever)->size() == 2, "a batch is full");
  first.give_back();
  try {
    first.run([](const tercet::stored_event &, tercet::outputs &) { throw 1; });
  } catch (int) {
  }
  auto rows = cluster.consumer_of("rows", start, {"rows.a", "rows.b"});
  std::string last;
  rows.run_batch(3, 10ms, [&](const tercet::batch &batch) {
    for (std::size_t place = 0; place < batch.size(); place++) {
      batch.outputs(place).send("inserted", last = batch[place].body);
      if (last == "x") throw tercet::reject("no number");
    }
    if (last == "6") rows.wake();
  });
  expect(read_to_end(cluster, {"inserted"}) == "13456", "each output is written once");
  expect(read_to_end(cluster, {"rows.a", "rows.dead-letter"}) == "3x", "only the bad event is given up");
  while (tercet::next_log_line()) {
  }
}

static std::string take_log() {
  std::string lines;
  while (auto line = tercet::next_log_line()) lines += *line;
  return lines;
}

// A program may ignore a bad argument, but its commit must not store the other outputs.
static void check_refused_outputs(const tercet::cluster &cluster) {
  const auto past = tercet::due::after(-1s);
  const std::function<void(const tercet::batch &)> mistakes[] = {
      [](auto &batch) { batch.outputs(batch.size()).send("t", ""); },
      [](auto &batch) { batch.outputs(batch.size() - 2).send("t", ""); },
      [](auto &batch) { batch.outputs(0).send("\xff", ""); },
      [&](auto &batch) { batch.outputs(0).send_later({"t", ""}, past); },
      [](auto &batch) { batch.outputs(0).put("\xff", "k", ""); },
      [&](auto &batch) { batch.outputs(0).put_expiring("t", "k", "", past); },
      [](auto &batch) { batch.outputs(0).erase("\xff", "k"); },
      [](auto &batch) { batch.outputs(0).cancel("\xff", "k"); },
      [](auto &batch) { batch.outputs(0).get("\xff", "k"); },
  };
  auto consumer = cluster.consumer("careless", tercet::latest, "careless");
  consumer.attempts(1);
  auto publisher = cluster.anonymous_publisher();
  for (const auto &mistake : mistakes) {
    publisher.publish("careless", "x");
    const auto batch = consumer.begin_batch(1, tercet::forever, tercet::forever);
    batch->outputs(0).send("partial", "x");
    expect(kind_of([&] { mistake(*batch); }) == tercet::error_kind::bad_input, "the mistake is accepted");
    consumer.commit();
  }
  consumer.flush();
  expect(read_to_end(cluster, {"partial"}).empty(), "a part of the outputs is stored");
  expect(read_to_end(cluster, {"careless.dead-letter"}) == std::string(std::size(mistakes), 'x'),
         "an attempt has not failed");
}

// Such an output would be written with the position of the first event, so a crash could double it.
static void check_outputs_without_place(const tercet::cluster &cluster) {
  auto consumer = cluster.consumer("placeless", tercet::latest, "placeless");
  auto publisher = cluster.anonymous_publisher();
  for (const char *body : {"1", "2"}) publisher.publish("placeless", body);
  consumer.begin_batch(2, tercet::forever, tercet::forever)->outputs(0).send("placed", "failed");
  expect(kind_of([&] { consumer.outputs().send("placed", "refused"); }) == tercet::error_kind::bad_input,
         "a batch takes an output without a place");
  expect(std::string(tercet_error_text()).find("`batch.outputs(place)`") != std::string::npos, "the error has no advice");
  consumer.commit();
  consumer.flush();
  expect(read_to_end(cluster, {"placed"}).empty(), "the failed batch has stored an output");

  const auto again = consumer.begin_batch(2, tercet::forever, tercet::forever);
  for (std::size_t place = 0; place < again->size(); place++) again->outputs(place).send("placed", (*again)[place].body);
  consumer.commit();
  consumer.flush();
  expect(read_to_end(cluster, {"placed"}) == "12", "the batch has not come again");
}

static void check_outputs_of_two_threads(const tercet::cluster &cluster) {
  auto consumer = cluster.table("threads-state").consumer("threads", tercet::latest, {"threads"});
  consumer.attempts(1);
  cluster.anonymous_publisher().publish("threads", "x");
  consumer.begin(tercet::forever);
  consumer.outputs().send("threads-partial", "x");
  std::atomic<bool> has_collided{false};
  const auto read_until_collision = [&] {
    try {
      while (!has_collided) consumer.outputs().get("threads-state", "k");
    } catch (const tercet::error &) {
      has_collided = true;
    }
  };
  std::thread other(read_until_collision);
  read_until_collision();
  other.join();
  consumer.commit();
  consumer.flush();
  expect(read_to_end(cluster, {"threads-partial"}).empty(), "a part of the outputs is stored");
  expect(read_to_end(cluster, {"threads.dead-letter"}) == "x", "the attempt has not failed");
  expect(take_log().find("two threads have used the consumer") != std::string::npos, "the log doesn't say why");
}

static void check_own_outputs(const tercet::cluster &cluster) {
  auto consumer = cluster.consumer_of("echo", tercet::latest, {"echo", "echoes.*"});
  auto publisher = cluster.anonymous_publisher();
  for (const char *topic : {"echoes.a", "other"}) {
    publisher.publish("echo", topic);
    expect(consumer.begin(tercet::forever)->body == topic, "the consumer gets its own output");
    consumer.outputs().send(topic, "own");
    consumer.commit();
    consumer.flush();
  }

  publisher.publish("echo", "delay");
  consumer.begin(tercet::forever);
  expect(kind_of([&] { consumer.outputs().send("echo", "own"); }) == tercet::error_kind::bad_input,
         "an output to a named topic is accepted");
  consumer.fail("refused output");
  consumer.begin(tercet::forever);
  consumer.outputs().send_later({"echo", "again"}, tercet::due::after(0s));
  consumer.commit();
  expect(consumer.begin(tercet::forever)->body == "again", "the consumer skips its own delayed event");
}

static void check_past_deadlines(const tercet::cluster &cluster) {
  auto subscriber = cluster.subscribe(tercet::latest, "late");
  auto consumer = cluster.consumer("late", tercet::latest, "late");
  auto publisher = cluster.anonymous_publisher();
  for (auto late : {-1ms, -2ms, std::chrono::milliseconds::min()})
    expect(!subscriber.next(late) && !consumer.next(late) && !consumer.begin(late) &&
               !consumer.begin_batch(2, late, late) && publisher.poll(late).empty(),
           "nothing has arrived");
  publisher.send(tercet::event("late", "").key("a").with_attribute("key", "replaced"));
  expect(consumer.begin_batch(2, -1ms, tercet::no_timeout)->size() == 1, "a batch waits for no more");
  consumer.commit();
  expect(subscriber.next(tercet::no_timeout)->attributes.begin()->value == "a", "the iterator has an arrow");
}

static void check_state_in_batches(const char *servers) {
  tercet::cluster cluster(servers);
  cluster.retry_forever();
  auto consumer = cluster.table("counts").consumer("counter", tercet::latest, {"counted"});
  auto changes = cluster.subscribe(tercet::latest, "count*");
  auto publisher = cluster.anonymous_publisher();
  for (int count = 0; count < 2; count++) publisher.publish("counted", "");
  const auto batch = consumer.begin_batch(2, tercet::forever, tercet::forever);
  batch->outputs(0).put("counts", "a", "1");
  expect(batch->outputs(1).get("counts", "a") == "1", "an event sees the puts of those before it");
  batch->outputs(1).erase("counts", "a");
  consumer.commit();
  using kind = std::optional<tercet::change_kind>;
  for (kind expected : {kind(), kind(), kind(tercet::change_kind::put), kind(tercet::change_kind::erase)})
    expect(changes.next(tercet::forever)->change() == expected, "an event says whether it is a row");
}

static void check_resets(const tercet::cluster &cluster) {
  auto state = cluster.table("recounts");
  cluster.anonymous_publisher().publish("recounted", "");
  {
    auto consumer = state.consumer("recounter", tercet::earliest, {"recounted"});
    consumer.begin(tercet::forever);
    consumer.outputs().put("recounts", "a", "1");
    consumer.commit();
    consumer.flush();
  }
  const tercet::error_kind none{0};
  tercet::consumer_reset reset;
  reset.to = "earliest";
  expect(kind_of([&] { cluster.reset_consumer("recounter", reset); }) != none, "its state counts twice");
  expect(kind_of([&] { cluster.delete_consumer("recounter"); }) != none, "its rows stay");
  expect(kind_of([&] { state.clear(); }) != none, "its state is cleared without force");
  expect(state.force().clear() == 1, "its state stays");
  reset.topics = {"other"};
  reset.state = "";
  expect(cluster.reset_consumer("recounter", reset) == 1, "it doesn't go back");
  cluster.consumer("recounter", tercet::earliest, "other");
  cluster.delete_consumer("recounter", true);
  expect(take_log().find("no further events of 'recounted'") != std::string::npos, "the reset names no topic");
}

// A program can take the address of a released function without a cast, so none gets an overload.
[[maybe_unused]] static const auto released = std::make_tuple(
    &tercet::subscriber::next, &tercet::publisher::poll, &tercet::consumer::next, &tercet::consumer::begin,
    &tercet::consumer::begin_batch, &tercet::watcher::next, &tercet::cluster::timeout);

static void check_units(const char *servers) {
  tercet::cluster cluster(servers);
  cluster.spin(tercet::forever).spin(100us);
  auto subscriber = cluster.subscribe(tercet::latest, "units");
  auto consumer = cluster.consumer("units", tercet::latest, "units");
  auto publisher = cluster.anonymous_publisher();
  auto ignore = [](const tercet::stored_event &, tercet::outputs &) {};
  expect(!subscriber.next({}) && !subscriber.next(0s) && !consumer.next({}) && !consumer.run_once({}, ignore) &&
             !consumer.begin_batch(2, {}, {}) && publisher.poll({}).empty(),
         "nothing has arrived");
  for (auto time : {1ns, 200'000ns, -1ns, std::chrono::nanoseconds::min()})
    expect(!subscriber.next_for(time) && !consumer.next_for(time) && !consumer.run_once_for(time, ignore) &&
               !consumer.begin_batch_for(2, tercet::forever, time) && publisher.poll_for(time).empty(),
           "nothing has arrived");
  publisher.send("units", "");
  expect(publisher.poll_for(std::chrono::microseconds::max()).size() == 1, "the longest time doesn't overflow");
  expect(subscriber.next_for(std::chrono::duration<double>(60)).has_value(), "seconds can have a fraction");
  publisher.send("units-in-hours", "");
  expect(publisher.poll_for(std::chrono::hours::max()).size() == 1, "neither does that of a larger unit");
  expect(consumer.begin_batch_for(2, 200us, tercet::no_timeout)->size() == 1, "units can differ");
  consumer.give_back();
  consumer.run_batch_for(2, 200us, [&](const tercet::batch &) { consumer.wake(); });
  expect(tercet::detail::to_timeout_ns(200us) == 200'000 && tercet::detail::to_timeout_ns(tercet::forever) < 0,
         "the unit is wrong");
}

// The threads of a consumer and of a publisher leave signals to the program.
static void check_signals(const tercet::cluster &cluster) {
  auto consumer = cluster.consumer("signals", tercet::latest, "signals");
  auto publisher = cluster.anonymous_publisher();
  publisher.send("signals", "");
  expect(consumer.next(tercet::forever).has_value(), "the event arrives");
  int threads = 0;
  for (const auto &task : std::filesystem::directory_iterator("/proc/self/task")) {
    std::ifstream status(task.path() / "status");
    std::string word;
    while (status >> word && word != "SigBlk:") {
    }
    unsigned long long blocked = 0;
    status >> std::hex >> blocked;
    threads += (blocked >> (SIGTERM - 1) & 1) != 0;
  }
  expect(threads == 2, "two threads block SIGTERM, and this one doesn't");
  sigset_t signals;
  sigemptyset(&signals);
  sigaddset(&signals, SIGTERM);
  int received = 0;
  expect(pthread_sigmask(SIG_BLOCK, &signals, nullptr) == 0 && kill(getpid(), SIGTERM) == 0 &&
             sigwait(&signals, &received) == 0 && received == SIGTERM,
         "the program gets the signal");
}

static void check_options(const char *servers) {
  tercet_cluster *cluster = nullptr;
  tercet_publisher *publisher = nullptr;
  expect(tercet_cluster_new(servers, &cluster) == 0 && tercet_publisher_open(cluster, nullptr, &publisher) == 0,
         "a publisher opens");
  tercet_options options{};
  options.attribute_count = 1;
  expect(tercet_publisher_send(publisher, tercet_text("t"), tercet_text(""), &options, nullptr) == TERCET_BAD_INPUT,
         "an event without its attributes is sent");
  tercet_publisher_free(publisher);
  tercet_cluster_free(cluster);
}

static void check_queries(const char *servers) {
  tercet_cluster *cluster = nullptr;
  tercet_bytes answer{};
  expect(tercet_cluster_query(cluster, "ledger", answer, 0, &answer) == TERCET_BAD_INPUT, "there is no cluster");
  expect(tercet_cluster_new(servers, &cluster) == 0, "a cluster opens");
  expect(tercet_cluster_query(cluster, "ledger", {nullptr, 1}, 0, &answer) == TERCET_BAD_INPUT,
         "a bad request is sent");
  expect(tercet_cluster_query(cluster, "ledger", tercet_text("mine"), 0, &answer) == 0 &&
             tercet_cluster_query(cluster, "ledger", answer, 0, &answer) == 0,
         "an answer can be the next request");
  std::thread([&] {
    tercet_bytes other{};
    expect(tercet_cluster_query(cluster, "ledger", tercet_text("other"), 0, &other) == 0, "another thread asks");
  }).join();
  expect(tercet_cluster_set_check(cluster, [](void *) { return 0; }, nullptr) == 0 &&
             tercet_cluster_query(cluster, "ledger", answer, 1000, nullptr) == TERCET_INTERRUPTED,
         "queries use a changed setting");
  tercet_cluster_free(cluster);
  expect(std::string_view(static_cast<const char *>(answer.data), answer.size) == "mine",
         "each thread has its own answer");
}

static void check_table_arguments(const char *servers) {
  tercet_cluster *cluster = nullptr;
  tercet_table *table = nullptr;
  tercet_watcher *watcher = nullptr;
  const tercet_row *row = nullptr;
  const tercet_bytes key{"\xff\0", 2}, bad{nullptr, 1};
  expect(tercet_table_get(table, key, 0, &row) == TERCET_BAD_INPUT &&
             tercet_watcher_next(watcher, 0, &row) == TERCET_BAD_INPUT &&
             tercet_consumer_get(nullptr, key, key, nullptr) == TERCET_BAD_INPUT,
         "there is no handle");
  expect(tercet_cluster_new(servers, &cluster) == 0 && tercet_table_open(cluster, "plain", &table) == 0,
         "a table opens");
  for (int result : {tercet_table_get(table, bad, 0, &row), tercet_table_put(table, key, bad, nullptr),
                     tercet_table_delete(table, bad, nullptr), tercet_table_list(table, bad, &row, nullptr),
                     tercet_table_watch(table, bad, &watcher), tercet_cluster_tables(cluster, nullptr, 1)})
    expect(result == TERCET_BAD_INPUT, "a bad pointer is refused");
  expect(tercet_table_put_if(table, key, {nullptr, 0}, 0, nullptr) == 0 &&
             tercet_table_get(table, key, 0, &row) == 1 && row->value.data && row->value.size == 0,
         "an empty value has a valid pointer");
  expect(tercet_table_get(table, row->key, 0, &row) == 1 &&
             tercet_table_delete_if(table, row->key, row->offset, nullptr) == 0,
         "a row can be the argument of the next call");
  expect(tercet_table_get(table, key, 0, &row) == 0 && !row, "the row is deleted");
  expect(tercet_cluster_tables(cluster, nullptr, 0) == 0, "a table without rows doesn't exist");
  tercet_table_free(table);
  tercet_cluster_free(cluster);
}

static void check_watcher_in_event_loop(const tercet::cluster &cluster) {
  auto watcher = cluster.table("watched").watch();
  expect(watcher.arm() && watcher.next(0ms)->kind == tercet::change_kind::caught_up, "the mark needs no wait");
  watcher.wake();
  expect(!watcher.next(tercet::forever), "`wake` ends the call");
  auto publisher = cluster.anonymous_publisher().into_shared();
  publisher.put("watched", "a", "1");
  publisher.erase("watched", "a");
  std::string seen;
  for (pollfd readable{watcher.fd(), POLLIN, 0}; seen.size() < 3;) {
    expect(watcher.arm() || poll(&readable, 1, 60000) == 1, "the descriptor becomes readable");
    if (auto change = watcher.next(0ms)) seen += change->key + change->value;
  }
  expect(seen == "a1a", "the changes arrive in order");
}

// A warning ends no program whose standard error nobody reads.
static void check_broken_stderr(const char *address) {
  int ends[2], before = dup(2);
  expect(pipe(ends) == 0 && close(ends[0]) == 0 && dup2(ends[1], 2) == 2, "stderr is replaced");
  tercet::cluster nobody(address);
  static const auto end = std::chrono::steady_clock::now() + 1500ms;
  nobody.check([] { return std::chrono::steady_clock::now() < end; });
  auto kind = kind_of([&] { nobody.publisher("p"); });
  dup2(before, 2);
  expect(kind == tercet::error_kind::interrupted, "the check ends the call");
}

static void check_time(const char *servers) {
  tercet::cluster cluster(servers);
  auto quotes = cluster.table("timed");
  auto watcher = quotes.watch("short");
  quotes.put_expiring_if("long", "1", tercet::due::after(1h), std::nullopt);
  expect(quotes.get("long") && quotes.expiry()->remaining() <= 1h, "the row has its time");
  auto publisher = cluster.anonymous_publisher();
  publisher.put_expiring("timed", "short", "2", tercet::due::at(std::chrono::system_clock::now() - 1s));
  publisher.send_later({"timed-far", "3"}, tercet::due::after(1h).named("a"));
  publisher.send_later(tercet::event("timed-far", "4").key("k"), tercet::due::after(2h).named("b"));
  publisher.cancel("timed-far", "a");
  publisher.publish_later({"timed-in", "5"}, tercet::due::after(0s));
  while (watcher.next(tercet::no_timeout)->kind != tercet::change_kind::put) {
  }
  expect(watcher.expiry().has_value() && !watcher.was_expiry(), "the put has a time");
  expect(watcher.next(tercet::no_timeout) && watcher.was_expiry(), "the delete is an expiry");
  auto waiting = cluster.timers();
  auto timers = waiting.list("timed-far");
  expect(waiting.key(0) == "k", "the timer has its event's key");
  auto rows = cluster.subscribe(tercet::earliest, "tercet.later.timed-far");
  expect(rows.next(tercet::no_timeout)->is_timer_row(), "the row of a timer is known as one");
  expect(timers.size() == 1 && timers[0].body == "4" && timers[0].due.name() == "b", "one timer is left");
  expect(kind_of([&] { publisher.send_later({"t", ""}, tercet::due::after(-1s)); }) == tercet::error_kind::bad_input,
         "a negative delay is taken");

  auto consumer = cluster.consumer("timed", tercet::earliest, "timed-in");
  consumer.run([&](const tercet::stored_event &event, tercet::outputs &outputs) {
    expect(!event.is_timer_row(), "a delayed event is no row");
    if (event.body == "6") return consumer.wake();
    outputs.cancel("timed-far", "b");
    outputs.put_expiring("timed", "output", "", tercet::due::after(1h));
    outputs.send_later({"timed-in", "6"}, tercet::due::after(1ms));
  });
  expect(!cluster.timers().cancel("timed-far", "b") && quotes.get("output") && quotes.expiry(), "outputs have times");

  auto lock = quotes.lock("lock", 1h);
  expect(lock && lock->is_held() && !lock->wait_until_lost(1ms) && !quotes.lock("lock", 1h, 0ms), "it has the lock");
  lock->release();
  expect(!lock->is_held() && quotes.lock("lock", 1h, 0ms)->token() > lock->token(), "the next token is higher");
}

static void check_transaction_arguments(const char *servers) {
  tercet_cluster *cluster = nullptr;
  tercet_transactions *handle = nullptr;
  expect(tercet_cluster_new(servers, &cluster) == 0 && tercet_transactions_open(cluster, &handle) == 0, "it opens");
  tercet_cluster_free(cluster);
  const tercet::transactions owner(handle);
  const tercet_options options{};
  const tercet_write put{TERCET_WRITE_PUT, tercet_text("together"), tercet_text("k"), tercet_text("v"), nullptr, {}, {}};
  std::vector<tercet_write> wrong(7, put);
  wrong[0].kind = 0;
  wrong[1].kind = TERCET_WRITE_SEND;
  wrong[2].kind = TERCET_WRITE_DELETE;
  wrong[3].options = &options;
  wrong[4].due.ns = 1;
  wrong[5].reserved[31] = 1;
  wrong[6].body.data = nullptr;
  for (const tercet_write &it : wrong)
    expect(tercet_transactions_commit(handle, {}, nullptr, 0, &it, 1, nullptr) == TERCET_BAD_INPUT, "a bad write");
  const tercet_condition later{put.topic, put.key, 0, {1}};
  for (int result : {tercet_transactions_commit(nullptr, {}, nullptr, 0, &put, 1, nullptr),
                     tercet_transactions_commit(handle, tercet_text(""), nullptr, 0, &put, 1, nullptr),
                     tercet_transactions_commit(handle, {}, nullptr, 1, &put, 1, nullptr),
                     tercet_transactions_commit(handle, {}, &later, 1, &put, 1, nullptr),
                     tercet_transactions_commit(handle, {}, nullptr, 0, &put, SIZE_MAX, nullptr)})
    expect(result == TERCET_BAD_INPUT, "a bad argument of a transaction");
  const tercet_condition absent{put.topic, put.key, 0, {}};
  expect(tercet_transactions_commit(handle, {}, &absent, 1, &put, 1, nullptr) == 0, "nothing was stored before");
}

int main(int, char **arguments) {
  // As a daemon. The client must not use their numbers.
  close(0);
  close(1);
  tercet::cluster cluster(arguments[1]);
  expect(fcntl(0, F_GETFD) >= 0 && fcntl(1, F_GETFD) >= 0, "a connection can get these numbers");
  check_signals(cluster);
  check_past_deadlines(cluster);
  check_units(arguments[1]);
  check_state_in_batches(arguments[1]);
  check_arguments(cluster);
  check_options(arguments[1]);
  check_broken_stderr(arguments[2]);
  check_open_attempt(arguments[1]);
  check_batches(cluster);
  check_refused_outputs(cluster);
  check_outputs_without_place(cluster);
  check_outputs_of_two_threads(cluster);
  check_own_outputs(cluster);
  check_resets(cluster);
  check_queries(arguments[3]);
  check_table_arguments(arguments[1]);
  check_watcher_in_event_loop(cluster);
  check_time(arguments[1]);
  check_transaction_arguments(arguments[1]);

  // Another thread can't use the subscriber, but it can end the call.
  auto subscriber = cluster.subscribe(tercet::latest, "nothing");
  woken = &subscriber;
  std::thread reader([&] {
    // Another try if the other thread was there first.
    while (kind_of([&] { subscriber.next(tercet::forever); }) == tercet::error_kind::bad_input) {
    }
  });
  while (kind_of([&] { subscriber.offset(); }) != tercet::error_kind::bad_input)
    std::this_thread::yield();
  std::signal(SIGUSR1, [](int) { woken->wake(); });
  std::raise(SIGUSR1);
  reader.join();
  subscriber.offset();

  // The program takes the warning, and ends the call.
  tercet::cluster nobody(arguments[2]);
  nobody.check([] {
    warning = tercet::next_log_line().value_or("");
    return warning.empty();
  });
  expect(kind_of([&] { nobody.publisher("p"); }) == tercet::error_kind::interrupted,
         "the check ends the call");
  expect(warning.find("no node reachable") != std::string::npos, warning.c_str());
}
