// The client of the Tercet event log, for C++17. It needs nothing but the C library behind tercet.h, which
// also has the rules for memory, threads and texts. docs/C_AND_CPP.md has examples.
//
// Functions throw tercet::error, unless they are noexcept. A timeout of 0 or less doesn't wait;
// tercet::forever does so for ever. The calls that end in `_for` also take finer units than milliseconds.
#ifndef TERCET_HPP
#define TERCET_HPP

#include "tercet_caller.hpp"
#include "tercet_service.hpp"
#include "tercet_types.hpp"

namespace tercet {

/// For any number of threads. Copies mean the same publisher.
class shared_publisher {
public:
  explicit shared_publisher(tercet_shared_publisher *handle)
      : handle_(handle, tercet_shared_publisher_free) {}

  /// Doesn't wait for the acknowledgement. Returns the sequence.
  std::uint64_t send(std::string_view topic, std::string_view body) const {
    std::uint64_t sequence = 0;
    detail::check(tercet_shared_publisher_send(handle_.get(), detail::bytes(topic), detail::bytes(body),
                                               nullptr, &sequence));
    return sequence;
  }
  std::uint64_t send(const event &event) const {
    std::uint64_t sequence = 0;
    event.apply([&](auto topic, auto body, auto options) {
      return tercet_shared_publisher_send(handle_.get(), topic, body, options, &sequence);
    });
    return sequence;
  }
  /// Returns when the event is durable.
  ack publish(std::string_view topic, std::string_view body) const { return publish(event(topic, body)); }
  ack publish(const event &event) const {
    tercet_ack found{};
    event.apply([&](auto topic, auto body, auto options) {
      return tercet_shared_publisher_publish(handle_.get(), topic, body, options, &found);
    });
    return detail::ack_of(found);
  }
  /// Like `send`, for an event that puts a row into a table.
  std::uint64_t put(std::string_view table, std::string_view key, std::string_view value) const {
    std::uint64_t sequence = 0;
    detail::check(tercet_shared_publisher_put(handle_.get(), detail::bytes(table), detail::bytes(key),
                                              detail::bytes(value), &sequence));
    return sequence;
  }
  /// The same for an event that deletes a row.
  std::uint64_t erase(std::string_view table, std::string_view key) const {
    std::uint64_t sequence = 0;
    detail::check(
        tercet_shared_publisher_delete(handle_.get(), detail::bytes(table), detail::bytes(key), &sequence));
    return sequence;
  }
  /// Like `send` and `publish`, but readers get the event when it is due.
  std::uint64_t send_later(const event &event, const due &time) const {
    std::uint64_t sequence = 0;
    event.apply([&](auto... parts) { return tercet_shared_publisher_send_later(handle_.get(), parts..., time.get(), &sequence); });
    return sequence;
  }
  ack publish_later(const event &event, const due &time) const {
    tercet_ack found{};
    event.apply([&](auto... parts) { return tercet_shared_publisher_publish_later(handle_.get(), parts..., time.get(), &found); });
    return detail::ack_of(found);
  }
  /// Like `send`, for an event that cancels the timer with this name. It may have fired before.
  std::uint64_t cancel(std::string_view topic, std::string_view name) const {
    std::uint64_t sequence = 0;
    detail::check(tercet_shared_publisher_cancel(handle_.get(), detail::bytes(topic), detail::bytes(name), &sequence));
    return sequence;
  }
  /// Like `put`, for a row that expires.
  std::uint64_t put_expiring(std::string_view table, std::string_view key, std::string_view value,
                             const due &expiry) const {
    std::uint64_t sequence = 0;
    detail::check(tercet_shared_publisher_put_expiring(handle_.get(), detail::bytes(table), detail::bytes(key),
                                                detail::bytes(value), expiry.get(), &sequence));
    return sequence;
  }
  /// Returns when all events are durable that were sent before.
  void flush() const { detail::check(tercet_shared_publisher_flush(handle_.get())); }
  /// Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none.
  bool uses_shared_memory() const {
    return detail::check(tercet_shared_publisher_uses_shared_memory(handle_.get())) > 0;
  }

private:
  std::shared_ptr<tercet_shared_publisher> handle_;
};

/// Writes each event once, also if a node fails meanwhile. Open it once, and keep it.
class publisher {
public:
  explicit publisher(tercet_publisher *handle) : handle_(handle) {}

  /// Doesn't wait for the acknowledgement, but while too many events are in flight. Returns the sequence.
  std::uint64_t send(std::string_view topic, std::string_view body) {
    std::uint64_t sequence = 0;
    detail::check(
        tercet_publisher_send(handle_.get(), detail::bytes(topic), detail::bytes(body), nullptr, &sequence));
    return sequence;
  }
  std::uint64_t send(const event &event) {
    std::uint64_t sequence = 0;
    event.apply([&](auto topic, auto body, auto options) {
      return tercet_publisher_send(handle_.get(), topic, body, options, &sequence);
    });
    return sequence;
  }
  /// Never waits. Empty: too many events are in flight.
  std::optional<std::uint64_t> try_send(std::string_view topic, std::string_view body) {
    return try_send(event(topic, body));
  }
  std::optional<std::uint64_t> try_send(const event &event) {
    std::uint64_t sequence = 0;
    const int sent = event.apply([&](auto topic, auto body, auto options) {
      return tercet_publisher_try_send(handle_.get(), topic, body, options, &sequence);
    });
    return sent > 0 ? std::optional(sequence) : std::nullopt;
  }
  /// Returns when the event is durable.
  ack publish(std::string_view topic, std::string_view body) { return publish(event(topic, body)); }
  ack publish(const event &event) {
    tercet_ack found{};
    event.apply([&](auto topic, auto body, auto options) {
      return tercet_publisher_publish(handle_.get(), topic, body, options, &found);
    });
    return detail::ack_of(found);
  }
  /// Like `send`, for an event that puts a row into a table.
  std::uint64_t put(std::string_view table, std::string_view key, std::string_view value) {
    std::uint64_t sequence = 0;
    detail::check(tercet_publisher_put(handle_.get(), detail::bytes(table), detail::bytes(key),
                                       detail::bytes(value), &sequence));
    return sequence;
  }
  /// The same for an event that deletes a row.
  std::uint64_t erase(std::string_view table, std::string_view key) {
    std::uint64_t sequence = 0;
    detail::check(
        tercet_publisher_delete(handle_.get(), detail::bytes(table), detail::bytes(key), &sequence));
    return sequence;
  }
  /// Like `send` and `publish`, but readers get the event when it is due.
  std::uint64_t send_later(const event &event, const due &time) {
    std::uint64_t sequence = 0;
    event.apply([&](auto... parts) { return tercet_publisher_send_later(handle_.get(), parts..., time.get(), &sequence); });
    return sequence;
  }
  ack publish_later(const event &event, const due &time) {
    tercet_ack found{};
    event.apply([&](auto... parts) { return tercet_publisher_publish_later(handle_.get(), parts..., time.get(), &found); });
    return detail::ack_of(found);
  }
  /// Like `send`, for an event that cancels the timer with this name. It may have fired before.
  std::uint64_t cancel(std::string_view topic, std::string_view name) {
    std::uint64_t sequence = 0;
    detail::check(tercet_publisher_cancel(handle_.get(), detail::bytes(topic), detail::bytes(name), &sequence));
    return sequence;
  }
  /// Like `put`, for a row that expires.
  std::uint64_t put_expiring(std::string_view table, std::string_view key, std::string_view value,
                             const due &expiry) {
    std::uint64_t sequence = 0;
    detail::check(tercet_publisher_put_expiring(handle_.get(), detail::bytes(table), detail::bytes(key),
                                                detail::bytes(value), expiry.get(), &sequence));
    return sequence;
  }

  /// Returns the acknowledgements that have arrived. If there are none, it waits for the first one.
  std::vector<ack> poll(std::chrono::milliseconds timeout) { return poll_for(timeout); }
  std::vector<ack> poll_for(duration timeout) {
    std::vector<ack> acks;
    tercet_ack chunk[64];
    int count = detail::check(
        tercet_publisher_poll_ns(handle_.get(), detail::to_timeout_ns(timeout), chunk, std::size(chunk)));
    // After the first call, an error comes again in the next `poll`.
    while (count > 0) {
      for (int at = 0; at < count; at++)
        acks.push_back(detail::ack_of(chunk[at]));
      if (static_cast<std::size_t>(count) < std::size(chunk)) break;
      count = tercet_publisher_poll(handle_.get(), 0, chunk, std::size(chunk));
    }
    return acks;
  }
  /// Returns when all events are durable. If the error is temporary, call it again.
  void flush() { detail::check(tercet_publisher_flush(handle_.get())); }
  /// Flushes and closes, also after an error. The destructor waits too, but can't report a failure.
  void close() { detail::check(tercet_publisher_close(handle_.release())); }
  /// The number of events without an acknowledgement.
  std::size_t in_flight() {
    return static_cast<std::size_t>(detail::check(tercet_publisher_in_flight(handle_.get())));
  }
  /// The sequence of the next event. After opening: how many events the cluster has from this name, plus 1.
  std::uint64_t next_sequence() {
    std::uint64_t sequence = 0;
    detail::check(tercet_publisher_next_sequence(handle_.get(), &sequence));
    return sequence;
  }
  /// Events with a lower sequence than the cluster expects are acknowledged as duplicates, and not written.
  void set_next_sequence(std::uint64_t sequence) {
    detail::check(tercet_publisher_set_next_sequence(handle_.get(), sequence));
  }
  /// True: each event leaves during the call that sends it, which lowers the highest rate. By default, while an
  /// earlier event has no acknowledgement, an event waits a few milliseconds for others. `into_shared` keeps this.
  /// Bytes that don't fit into the socket or the shared memory always wait.
  void set_no_delay(bool no_delay) { detail::check(tercet_publisher_set_no_delay(handle_.get(), no_delay)); }
  /// Whether the connection to the leader uses shared memory. False: it uses TCP, or there is none.
  bool uses_shared_memory() const {
    return detail::check(tercet_publisher_uses_shared_memory(handle_.get())) > 0;
  }

  /// For an event loop. From now on, the publisher works only during calls, and has no thread.
  int fd() { return detail::check(tercet_publisher_fd(handle_.get())); }
  /// True: poll now. False: first wait until the descriptor is readable. Call it before each wait.
  bool arm() { return detail::check(tercet_publisher_arm(handle_.get())) > 0; }
  /// Ends the current or the next `poll` that waits. For any thread, and for signal handlers.
  void wake() const noexcept { tercet_publisher_wake(handle_.get()); }

  /// For several threads: `auto shared = std::move(publisher).into_shared();`.
  shared_publisher into_shared() && {
    tercet_shared_publisher *shared = nullptr;
    detail::check(tercet_publisher_share(handle_.release(), &shared));
    return shared_publisher(shared);
  }
  /// For the replies of a service: `auto caller = cluster.publisher("gw-1").into_caller("book");`.
  caller into_caller(const std::string &service) && {
    tercet_caller *opened = nullptr;
    detail::check(tercet_publisher_into_caller(handle_.release(), service.c_str(), &opened));
    return caller(opened);
  }

private:
  detail::owned<tercet_publisher, tercet_publisher_free> handle_;
};

/// Reads events in order.
class subscriber {
public:
  explicit subscriber(tercet_subscriber *handle) : handle_(handle) {}

  /// Ends before the event with this offset. It can be in the future. `next` then returns without waiting.
  void end_before(std::uint64_t offset) { detail::check(tercet_subscriber_end_before(handle_.get(), offset)); }
  /// Ends before the first event that is written at this time or later.
  void end_before_time(std::chrono::system_clock::time_point time) {
    detail::check(tercet_subscriber_end_before_time(handle_.get(), detail::unix_ns(time)));
  }
  /// It has returned all events before its end.
  bool has_ended() { return detail::check(tercet_subscriber_has_ended(handle_.get())) > 0; }

  /// The next event. Empty: none has arrived yet, `wake` has ended the call, or the subscriber has ended.
  std::optional<stored_event> next(std::chrono::milliseconds timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_subscriber_next(handle_.get(), detail::to_timeout(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  std::optional<stored_event> next_for(duration timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_subscriber_next_ns(handle_.get(), detail::to_timeout_ns(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  /// The offset of the next event.
  std::uint64_t offset() {
    std::uint64_t offset = 0;
    detail::check(tercet_subscriber_offset(handle_.get(), &offset));
    return offset;
  }
  /// The place of the next event, which also names the cluster. Store it to continue there later.
  std::string position() {
    const char *position = nullptr;
    detail::check(tercet_subscriber_position(handle_.get(), &position));
    return position;
  }

  int fd() { return detail::check(tercet_subscriber_fd(handle_.get())); }
  /// True: call `next` now, with a timeout of 0. False: first wait until the descriptor is readable. Call it
  /// before each wait.
  bool arm() { return detail::check(tercet_subscriber_arm(handle_.get())) > 0; }
  /// Whether the connection to its node uses shared memory. False: it uses TCP, or there is none.
  bool uses_shared_memory() const {
    return detail::check(tercet_subscriber_uses_shared_memory(handle_.get())) > 0;
  }
  /// Ends the current or the next `next` that waits. For any thread, and for signal handlers.
  void wake() const noexcept { tercet_subscriber_wake(handle_.get()); }

private:
  detail::owned<tercet_subscriber, tercet_subscriber_free> handle_;
};

/// A handler's error: no attempt can succeed, so the event becomes a dead letter at once.
class reject : public std::runtime_error {
public:
  using std::runtime_error::runtime_error;
};

/// The events that a handler publishes for one event. Let the errors of these calls leave the handler. If you catch
/// one, the attempt fails anyway, and stores nothing.
class outputs {
public:
  explicit outputs(tercet_consumer *consumer, std::size_t place = 0) : consumer_(consumer), place_(place) {}

  void send(std::string_view topic, std::string_view body) {
    detail::check(
        tercet_consumer_send_for(consumer_, place_, detail::bytes(topic), detail::bytes(body), nullptr));
  }
  void send(const event &event) {
    event.apply([&](auto topic, auto body, auto options) {
      return tercet_consumer_send_for(consumer_, place_, topic, body, options);
    });
  }

  /// The value of a key in the consumer's state, with all earlier puts except those of failed attempts. If the
  /// cluster doesn't answer, the attempt stores nothing and doesn't count, even if you catch the error. In a batch,
  /// use the state for one event after the other.
  std::optional<std::string> get(std::string_view table, std::string_view key) {
    tercet_bytes value{};
    const int found = tercet_consumer_get_for(consumer_, place_, detail::bytes(table), detail::bytes(key), &value);
    if (detail::check(found) == 0) return std::nullopt;
    return std::string(detail::view(value));
  }
  /// Adds an event that puts a row into a table.
  void put(std::string_view table, std::string_view key, std::string_view value) {
    detail::check(
        tercet_consumer_put(consumer_, place_, detail::bytes(table), detail::bytes(key), detail::bytes(value)));
  }
  /// Adds an event that deletes a row.
  void erase(std::string_view table, std::string_view key) {
    detail::check(tercet_consumer_delete(consumer_, place_, detail::bytes(table), detail::bytes(key)));
  }
  /// Like `put`, for a row that expires. The consumer's state can't have one.
  void put_expiring(std::string_view table, std::string_view key, std::string_view value, const due &expiry) {
    detail::check(tercet_consumer_put_expiring(consumer_, place_, detail::bytes(table), detail::bytes(key),
                                               detail::bytes(value), expiry.get()));
  }
  /// Adds an event that readers get when it is due.
  void send_later(const event &event, const due &time) {
    event.apply([&](auto... parts) { return tercet_consumer_send_later(consumer_, place_, parts..., time.get()); });
  }
  /// Cancels the timer with this name. It may have fired already, so the handler of its event must check its state.
  void cancel(std::string_view topic, std::string_view name) {
    detail::check(tercet_consumer_cancel(consumer_, place_, detail::bytes(topic), detail::bytes(name)));
  }

  /// Other programs may have handled events since the last one that this program has finished, or before its
  /// first one. So read the state that you keep in memory again.
  bool is_takeover() const { return detail::check(tercet_consumer_is_takeover(consumer_)) == 1; }

private:
  tercet_consumer *consumer_;
  std::size_t place_;
};

/// The events of one call of `run_batch`, in order. There is at least one. Valid until the batch ends.
class batch {
public:
  batch(tercet_consumer *consumer, std::size_t size) : consumer_(consumer) {
    events_.reserve(size);
    for (std::size_t place = 0; place < size; place++) {
      const tercet_stored_event *event = nullptr;
      detail::check(tercet_consumer_batch_event(consumer, place, &event));
      events_.emplace_back(*event);
    }
  }

  std::size_t size() const noexcept { return events_.size(); }
  const stored_event &operator[](std::size_t place) const { return events_[place]; }
  std::vector<stored_event>::const_iterator begin() const noexcept { return events_.begin(); }
  std::vector<stored_event>::const_iterator end() const noexcept { return events_.end(); }
  /// Those of the event at this place, from 0.
  tercet::outputs outputs(std::size_t place) const { return tercet::outputs(consumer_, place); }
  bool is_takeover() const { return outputs(0).is_takeover(); }

private:
  tercet_consumer *consumer_;
  std::vector<stored_event> events_;
};

/// A subscriber whose position the cluster stores. So it continues where it stopped, on any machine.
class consumer {
public:
  explicit consumer(tercet_consumer *handle) : handle_(handle) {}

  /// Calls `handler(const stored_event &, outputs &)` for each event, on this thread, until `wake`. The
  /// outputs are written together with the position, or not at all.
  ///
  /// After a std::exception, the outputs are dropped, and the same event comes again after 0.1, 1, 5 and 10
  /// seconds. Then it goes to the topic NAME.dead-letter. Other exceptions count as a failed attempt too. They
  /// end `run`, and `release` the consumer.
  template <class Handler> void run(Handler &&handler) {
    repeat([&] { return run_once(no_timeout, handler); });
  }

  /// Like `run`, but calls `handler(const batch &)` with up to `events_max` events. After the first one, it waits
  /// at most `wait` for more. No event is done before the handler returns.
  ///
  /// The outputs of each event are written with its own position. So no output is doubled, but after a crash,
  /// only a part of a batch may come again. After an exception, it comes once more and then in halves, so only
  /// the bad event becomes a dead letter.
  template <class Handler>
  void run_batch(std::size_t events_max, std::chrono::milliseconds wait, Handler &&handler) {
    run_batch_for(events_max, wait, handler);
  }
  template <class Handler> void run_batch_for(std::size_t events_max, duration wait, Handler &&handler) {
    repeat([&] {
      auto batch = begin_batch_for(events_max, wait, no_timeout);
      if (batch) attempt([&] { handler(*batch); });
      return batch.has_value();
    });
  }

  /// Like `run` for at most one event, for programs with a loop of their own. False: no attempt could begin in
  /// time. An event can still be there, for example if it has failed and comes again later.
  template <class Handler> bool run_once(std::chrono::milliseconds timeout, Handler &&handler) {
    return run_once_for(timeout, handler);
  }
  template <class Handler> bool run_once_for(duration timeout, Handler &&handler) {
    const auto event = begin_for(timeout);
    tercet::outputs outputs(handle_.get());
    if (event) attempt([&] { handler(*event, outputs); });
    return event.has_value();
  }

  /// The parts of `run_once`, for programs that end an attempt later: the next event. Empty: no attempt could
  /// begin in time.
  std::optional<stored_event> begin(std::chrono::milliseconds timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_consumer_begin(handle_.get(), detail::to_timeout(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  std::optional<stored_event> begin_for(duration timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_consumer_begin_ns(handle_.get(), detail::to_timeout_ns(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  /// The same for a batch. If `timeout` ends before `wait`, the next call continues to collect.
  std::optional<tercet::batch> begin_batch(std::size_t events_max, std::chrono::milliseconds wait,
                                           std::chrono::milliseconds timeout) {
    const int size = detail::check(tercet_consumer_begin_batch(
        handle_.get(), events_max, detail::to_timeout(wait), detail::to_timeout(timeout)));
    if (size == 0) return std::nullopt;
    return tercet::batch(handle_.get(), static_cast<std::size_t>(size));
  }
  std::optional<tercet::batch> begin_batch_for(std::size_t events_max, duration wait, duration timeout) {
    const int size = detail::check(tercet_consumer_begin_batch_ns(
        handle_.get(), events_max, detail::to_timeout_ns(wait), detail::to_timeout_ns(timeout)));
    if (size == 0) return std::nullopt;
    return tercet::batch(handle_.get(), static_cast<std::size_t>(size));
  }
  /// The outputs of the current event. In a batch, their calls throw; use `batch.outputs(place)` there.
  tercet::outputs outputs() { return tercet::outputs(handle_.get(), detail::only_event); }
  /// The event is done, or the whole batch.
  void commit() { detail::check(tercet_consumer_commit(handle_.get())); }
  /// The event comes again later.
  void fail(const std::string &error) { detail::check(tercet_consumer_fail(handle_.get(), error.c_str())); }
  /// The event becomes a dead letter.
  void reject(const std::string &reason) {
    detail::check(tercet_consumer_reject(handle_.get(), reason.c_str()));
  }
  /// The current event or batch isn't done, and comes again. It doesn't count as a failed attempt.
  void give_back() { detail::check(tercet_consumer_give_back(handle_.get())); }
  /// The same, and other programs can take over, until this one asks for an event again.
  void release() { detail::check(tercet_consumer_release(handle_.get())); }

  /// After this many failed attempts, an event becomes a dead letter. 0: never. Default: 5, and more in an
  /// outage.
  void attempts(std::uint32_t attempts) {
    detail::check(tercet_consumer_set_attempts(handle_.get(), attempts));
  }

  /// At least once, without outputs: returns the next event, and marks the one before it as done.
  std::optional<stored_event> next(std::chrono::milliseconds timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_consumer_next(handle_.get(), detail::to_timeout(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  std::optional<stored_event> next_for(duration timeout) {
    const tercet_stored_event *event = nullptr;
    if (detail::check(tercet_consumer_next_ns(handle_.get(), detail::to_timeout_ns(timeout), &event)) == 0)
      return std::nullopt;
    return stored_event(*event);
  }
  /// Marks the last event as done, and returns when the position is stored.
  void flush() { detail::check(tercet_consumer_flush(handle_.get())); }
  /// Whether the connection for its events uses shared memory. False: it uses TCP, or there is none.
  bool uses_shared_memory() const {
    return detail::check(tercet_consumer_uses_shared_memory(handle_.get())) > 0;
  }

  int fd() { return detail::check(tercet_consumer_fd(handle_.get())); }
  /// True: call `run_once` or `next` now, with a timeout of 0. False: first wait until the descriptor is
  /// readable. Call it before each wait.
  bool arm() { return detail::check(tercet_consumer_arm(handle_.get())) > 0; }
  /// Ends `run`, or the current or next call that waits. For any thread, and for signal handlers.
  void wake() const noexcept { tercet_consumer_wake(handle_.get()); }

private:
  /// Ends the attempt as the handler's result says.
  template <class Call> void attempt(Call &&call) {
    void (consumer::*end)(const std::string &) = nullptr;
    std::string why;
    try {
      call();
    } catch (const tercet::reject &error) {
      end = &consumer::reject;
      why = error.what();
    } catch (const std::exception &error) {
      end = &consumer::fail;
      why = error.what();
    } catch (...) {
      tercet_consumer_fail(handle_.get(), "the handler threw no std::exception");
      throw;
    }
    if (end)
      (this->*end)(why);
    else
      commit();
  }

  template <class Step> void repeat(Step &&step) {
    try {
      while (step()) {
      }
    } catch (const tercet::error &) {
      // After a temporary error, the program continues without a repeated event.
      throw;
    } catch (...) {
      tercet_consumer_release(handle_.get());
      throw;
    }
    detail::check(tercet_consumer_end_run(handle_.get()));
  }

  detail::owned<tercet_consumer, tercet_consumer_free> handle_;
};

/// The oldest event that the cluster keeps.
inline constexpr const char *earliest = "earliest";
/// The next event to be written.
inline constexpr const char *latest = "latest";

/// Where reading starts: `earliest`, `latest`, an offset, or a position of a subscriber.
class start_at {
public:
  start_at(const char *text) : text_(text) {}
  start_at(std::string position) : text_(std::move(position)) {}
  template <class Offset, class = std::enable_if_t<std::is_integral_v<Offset>>>
  start_at(Offset offset) : text_(std::to_string(offset)) {}

  const char *c_str() const noexcept { return text_.c_str(); }

private:
  std::string text_;
};

namespace detail {

/// `owner` is a cluster or a table.
template <class Open, class Owner>
consumer open_consumer(Open open, Owner *owner, const std::string &name, const start_at &start,
                       const std::vector<std::string> &filters) {
  tercet_consumer *opened = nullptr;
  check(open(owner, name.c_str(), start.c_str(), texts(filters).data(), filters.size(), &opened));
  return consumer(opened);
}

} // namespace detail

/// Follows a table: all rows as `put`, then `caught_up` once, and then each change.
class watcher {
public:
  explicit watcher(tercet_watcher *handle) : handle_(handle) {}

  /// Empty: no change has arrived yet, or `wake` has ended the call. After the error `not_found`, retention has
  /// deleted changes: forget all rows, and watch again.
  std::optional<change> next(std::chrono::milliseconds timeout) {
    const tercet_row *found = nullptr;
    const int kind = detail::check(tercet_watcher_next(handle_.get(), detail::to_timeout(timeout), &found));
    if (kind == 0) return std::nullopt;
    return change{detail::row_of(*found), static_cast<change_kind>(kind)};
  }
  std::optional<change> next_for(duration timeout) {
    const tercet_row *found = nullptr;
    const int kind =
        detail::check(tercet_watcher_next_ns(handle_.get(), detail::to_timeout_ns(timeout), &found));
    if (kind == 0) return std::nullopt;
    return change{detail::row_of(*found), static_cast<change_kind>(kind)};
  }

  /// Whether the cluster has written the last `erase`, because its row was due.
  bool was_expiry() { return detail::check(tercet_watcher_was_expiry(handle_.get())) > 0; }
  /// The expiry of the last `put`.
  std::optional<due> expiry() {
    tercet_due found{};
    if (detail::check(tercet_watcher_expiry(handle_.get(), &found)) == 0) return std::nullopt;
    return due(found);
  }

  /// These three are as for a subscriber.
  int fd() { return detail::check(tercet_watcher_fd(handle_.get())); }
  bool arm() { return detail::check(tercet_watcher_arm(handle_.get())) > 0; }
  void wake() const noexcept { tercet_watcher_wake(handle_.get()); }

private:
  detail::owned<tercet_watcher, tercet_watcher_free> handle_;
};

/// The last value of each key, kept by the cluster. Open it once, and keep it. For one thread at a time.
///
/// A write returns the offset of its event when that is durable. After the error `not_acknowledged`, it may be
/// stored or not, so read the row again. After other errors, it is not.
class table {
public:
  explicit table(tercet_table *handle) : handle_(handle) {}

  /// Includes everything that was acknowledged before this call. Empty: the key has no row.
  std::optional<row> get(std::string_view key) { return get_at(key, 0); }
  /// Only has to include the event at `offset`. Any node can answer that. With 0, this is `get`.
  std::optional<row> get_at(std::string_view key, std::uint64_t offset) {
    const tercet_row *found = nullptr;
    if (detail::check(tercet_table_get(handle_.get(), detail::bytes(key), offset, &found)) == 0)
      return std::nullopt;
    return detail::row_of(*found);
  }
  /// All rows whose keys begin with `prefix`, ordered by key. They are exactly the table at one offset.
  std::vector<row> list(std::string_view prefix = {}) {
    const tercet_row *found = nullptr;
    std::size_t count = 0;
    detail::check(tercet_table_list(handle_.get(), detail::bytes(prefix), &found, &count));
    std::vector<row> rows;
    for (std::size_t at = 0; at < count; at++)
      rows.push_back(detail::row_of(found[at]));
    return rows;
  }
  /// Reads the same rows as `list`, and follows their changes.
  watcher watch(std::string_view prefix = {}) {
    tercet_watcher *opened = nullptr;
    detail::check(tercet_table_watch(handle_.get(), detail::bytes(prefix), &opened));
    return watcher(opened);
  }

  std::uint64_t put(std::string_view key, std::string_view value) {
    return write(tercet_table_put, detail::bytes(key), detail::bytes(value));
  }
  /// Only if the key's row has exactly this offset (compare-and-set). `std::nullopt` or 0: only if the key has no row. Otherwise
  /// the error is `conflict`.
  std::uint64_t put_if(std::string_view key, std::string_view value, std::optional<std::uint64_t> offset) {
    return write(tercet_table_put_if, detail::bytes(key), detail::bytes(value), offset.value_or(0));
  }
  /// Like `put` and `put_if`, but the cluster deletes the row when it is due. A later put replaces that time, or
  /// removes it.
  std::uint64_t put_expiring(std::string_view key, std::string_view value, const due &time) {
    return write(tercet_table_put_expiring, detail::bytes(key), detail::bytes(value), time.get());
  }
  std::uint64_t put_expiring_if(std::string_view key, std::string_view value, const due &time,
                                std::optional<std::uint64_t> offset) {
    return write(tercet_table_put_expiring_if, detail::bytes(key), detail::bytes(value), time.get(),
                 offset.value_or(0));
  }
  /// The expiry of the row at this place of the last `get` or `list`, from 0.
  std::optional<due> expiry(std::size_t place = 0) {
    tercet_due found{};
    if (detail::check(tercet_table_expiry(handle_.get(), place, &found)) == 0) return std::nullopt;
    return due(found);
  }
  /// Takes the lock with this key. It ends with this program, after at most `expires_after`. Empty: another program
  /// has had it for `wait`.
  std::optional<table_lock> lock(std::string_view key, std::chrono::milliseconds expires_after,
                                 std::chrono::milliseconds wait = no_timeout) {
    tercet_lock *held = nullptr;
    detail::check(
        tercet_table_lock(handle_.get(), detail::bytes(key), expires_after.count(), detail::to_timeout(wait), &held));
    return held ? std::optional<table_lock>(std::in_place, held) : std::nullopt;
  }
  /// Deletes a row. It is no error if the key has none.
  std::uint64_t erase(std::string_view key) { return write(tercet_table_delete, detail::bytes(key)); }
  /// Only if the key's row has exactly this offset (compare-and-set). Otherwise the error is `conflict`.
  std::uint64_t erase_if(std::string_view key, std::uint64_t offset) {
    return write(tercet_table_delete_if, detail::bytes(key), offset);
  }
  /// Deletes the rows whose keys begin with `prefix`, which must not be empty, and returns their number. The rows
  /// go one after the other. After an error, call it again for the others.
  std::uint64_t erase_prefix(std::string_view prefix) {
    return write(tercet_table_delete_prefix, detail::bytes(prefix));
  }
  /// The same for all rows.
  std::uint64_t clear() { return write(tercet_table_clear); }
  /// Its writes may change the state of a consumer, whose program then gets an error.
  table &force(bool is_forced = true) {
    detail::check(tercet_table_set_force(handle_.get(), is_forced));
    return *this;
  }

  /// A consumer whose state is this table: `outputs.get` reads it, and nobody else may write it.
  tercet::consumer consumer(const std::string &name, const start_at &start,
                            const std::vector<std::string> &filters) {
    return detail::open_consumer(tercet_table_consumer, handle_.get(), name, start, filters);
  }
  /// The same for a shared consumer. An event can use a row only if the row's key, up to its first '|', is the
  /// event's key.
  tercet::consumer shared_consumer(const std::string &name, const start_at &start,
                                   const std::vector<std::string> &filters) {
    return detail::open_consumer(tercet_table_shared_consumer, handle_.get(), name, start, filters);
  }

private:
  template <class Write, class... Arguments> std::uint64_t write(Write function, Arguments... arguments) {
    std::uint64_t offset = 0;
    detail::check(function(handle_.get(), arguments..., &offset));
    return offset;
  }

  detail::owned<tercet_table, tercet_table_free> handle_;
};

/// The changes of a consumer. Whatever is empty stays as it is.
struct consumer_reset {
  /// "earliest", "latest", "next", an offset or a position.
  std::optional<std::string> to;
  std::vector<std::string> topics;
  /// The table with its state, or "" for none.
  std::optional<std::string> state;
  /// It goes back although its state has rows, which then count events twice.
  bool force = false;
};

/// Where the nodes are. This connects to nothing. Clients copy the settings when you open them.
class cluster {
public:
  /// A list such as "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001".
  explicit cluster(const char *servers) {
    tercet_cluster *handle = nullptr;
    detail::check(tercet_cluster_new(servers, &handle));
    handle_.reset(handle);
  }
  explicit cluster(const std::string &servers) : cluster(servers.c_str()) {}

  /// Uses TLS with this file, which `tercet certs` creates.
  cluster &tls_cert(const std::string &path) {
    detail::check(tercet_cluster_set_tls_cert(handle_.get(), path.c_str()));
    return *this;
  }
  /// Uses TLS with a certificate, its key and the cluster's CA in separate files.
  cluster &tls_files(const std::string &cert, const std::string &key, const std::string &ca) {
    detail::check(tercet_cluster_set_tls_files(handle_.get(), cert.c_str(), key.c_str(), ca.c_str()));
    return *this;
  }
  /// How long a call waits without any progress before it throws. Default: 30 seconds.
  cluster &timeout(std::chrono::milliseconds timeout) {
    detail::check(tercet_cluster_set_timeout(handle_.get(), detail::to_timeout(timeout)));
    return *this;
  }
  /// Calls that wait spin for this long before they sleep. That needs a free core. Default: 0. A signal alone
  /// doesn't end a call while it spins; `wake` and `check` do.
  cluster &spin(duration time) {
    detail::check(tercet_cluster_set_spin_ns(handle_.get(), detail::to_timeout_ns(time)));
    return *this;
  }
  /// Publishers and consumers wait through an outage of any length. In place of each temporary error, they print a
  /// warning and continue to wait. Calls with a timeout of their own still return after it.
  cluster &retry_forever(bool retries = true) {
    detail::check(tercet_cluster_set_retry_forever(handle_.get(), retries));
    return *this;
  }
  /// The name of this client in the logs of the nodes.
  cluster &client_name(const std::string &name) {
    detail::check(tercet_cluster_set_client_name(handle_.get(), name.c_str()));
    return *this;
  }
  /// Calls that wait run this function on their own thread, at least every 100 ms. False ends the call. It
  /// must not throw.
  cluster &check(bool (*function)()) {
    auto call = [](void *context) noexcept { return reinterpret_cast<bool (*)()>(context)() ? 1 : 0; };
    detail::check(tercet_cluster_set_check(handle_.get(), call, reinterpret_cast<void *>(function)));
    return *this;
  }

  /// Only one publisher at a time can use a name.
  tercet::publisher publisher(const std::string &name) const { return open_publisher(name.c_str()); }
  /// With a random name.
  tercet::publisher anonymous_publisher() const { return open_publisher(nullptr); }
  /// `filter` is a topic, or a prefix that ends in '*'. An empty one selects everything.
  tercet::subscriber subscribe(const start_at &start, const std::string &filter) const {
    return subscribe_to(start, {filter});
  }
  /// The same with 1 to 32 filters. Events keep the order of the log.
  tercet::subscriber subscribe_to(const start_at &start, const std::vector<std::string> &filters) const {
    tercet_subscriber *subscriber = nullptr;
    detail::check(tercet_subscriber_open_list(handle_.get(), start.c_str(), detail::texts(filters).data(),
                                              filters.size(), &subscriber));
    return tercet::subscriber(subscriber);
  }
  /// The same for the events with exactly this key. The node finds them without reading the whole log.
  tercet::subscriber subscribe_by_key(const start_at &start, const std::vector<std::string> &filters,
                                      std::string_view key) const {
    tercet_subscriber *subscriber = nullptr;
    detail::check(tercet_subscriber_open_key(handle_.get(), start.c_str(), detail::texts(filters).data(),
                                             filters.size(), detail::bytes(key), &subscriber));
    return tercet::subscriber(subscriber);
  }

  /// Like `tercet consumer reset`. Returns the consumer's new position.
  std::uint64_t reset_consumer(const std::string &name, const consumer_reset &reset) const {
    std::uint64_t offset = 0;
    const auto topics = detail::texts(reset.topics);
    detail::check(tercet_cluster_reset_consumer(
        handle_.get(), name.c_str(), reset.to ? reset.to->c_str() : nullptr,
        reset.topics.empty() ? nullptr : topics.data(), reset.topics.size(),
        reset.state ? reset.state->c_str() : nullptr, reset.force, &offset));
    return offset;
  }
  /// Like `tercet consumer delete`. With `force`, its state can have rows, which stay.
  void delete_consumer(const std::string &name, bool force = false) const {
    detail::check(tercet_cluster_delete_consumer(handle_.get(), name.c_str(), force));
  }

  /// `start` is only for a new name. While another program uses the name, this one stands by.
  tercet::consumer consumer(const std::string &name, const start_at &start, const std::string &filter) const {
    return consumer_of(name, start, {filter});
  }
  tercet::consumer consumer_of(const std::string &name, const start_at &start,
                               const std::vector<std::string> &filters) const {
    return detail::open_consumer(tercet_consumer_open_list, handle_.get(), name, start, filters);
  }

  /// The same, but all programs with this name share the events. Those with the same attribute "key" are
  /// handled one after the other, in order.
  tercet::consumer shared_consumer(const std::string &name, const start_at &start,
                                   const std::string &filter) const {
    return shared_consumer_of(name, start, {filter});
  }
  tercet::consumer shared_consumer_of(const std::string &name, const start_at &start,
                                      const std::vector<std::string> &filters) const {
    return detail::open_consumer(tercet_consumer_open_shared_list, handle_.get(), name, start, filters);
  }

  /// Nobody creates a table: it exists while it has rows. It connects at its first call.
  tercet::table table(const std::string &name) const {
    tercet_table *opened = nullptr;
    detail::check(tercet_table_open(handle_.get(), name.c_str(), &opened));
    return tercet::table(opened);
  }
  /// Lists and cancels delayed events. It connects at its first call.
  tercet::timers timers() const {
    tercet_timers *opened = nullptr;
    detail::check(tercet_timers_open(handle_.get(), &opened));
    return tercet::timers(opened);
  }
  /// Commits transactions. It connects at its first call.
  tercet::transactions transactions() const {
    tercet_transactions *opened = nullptr;
    detail::check(tercet_transactions_open(handle_.get(), &opened));
    return tercet::transactions(opened);
  }
  /// All tables that have rows and that this client may read, sorted by name.
  std::vector<table_status> tables() const {
    std::vector<tercet_table_status> found;
    std::size_t count = 16;
    while (count > found.size()) {
      found.resize(count);
      count = static_cast<std::size_t>(detail::check(tercet_cluster_tables(handle_.get(), found.data(), count)));
    }
    std::vector<table_status> all;
    for (std::size_t at = 0; at < count; at++)
      all.push_back({found[at].name, found[at].rows, found[at].bytes});
    return all;
  }

  /// The offset of the last event. Empty: the log has none.
  std::optional<std::uint64_t> last_offset() const {
    std::uint64_t offset = 0;
    detail::check(tercet_cluster_last_offset(handle_.get(), &offset));
    return detail::known(offset);
  }
  /// The offset of the first event that was written at this time or later. If retention has deleted events of
  /// that time, this logs a warning, and returns the oldest event.
  std::uint64_t offset_at(std::chrono::system_clock::time_point time) const {
    std::uint64_t offset = 0;
    detail::check(tercet_cluster_offset_at(handle_.get(), detail::unix_ns(time), &offset));
    return offset;
  }
  /// The same for the start of a reader of these filters. It also finds the events of kept topics in the archive.
  /// Deleted events are the error `not_found`.
  std::uint64_t offset_since_in(const std::vector<std::string> &filters,
                                std::chrono::system_clock::time_point time) const {
    std::uint64_t offset = 0;
    detail::check(tercet_cluster_offset_since_in(handle_.get(), detail::texts(filters).data(), filters.size(),
                                                 detail::unix_ns(time), &offset));
    return offset;
  }

  /// Asks the service that runs in the nodes. The answer includes the event at `offset`. Without one, or with
  /// 0, it includes all events that were acknowledged before this call. For any number of threads. The
  /// cluster keeps the connections for later queries, until you change a setting.
  std::string query(const std::string &service, std::string_view request,
                    std::optional<std::uint64_t> offset = std::nullopt) const {
    tercet_bytes answer{};
    detail::check(tercet_cluster_query(handle_.get(), service.c_str(), detail::bytes(request),
                                       offset.value_or(0), &answer));
    return std::string(detail::view(answer));
  }

private:
  tercet::publisher open_publisher(const char *name) const {
    tercet_publisher *publisher = nullptr;
    detail::check(tercet_publisher_open(handle_.get(), name, &publisher));
    return tercet::publisher(publisher);
  }

  detail::owned<tercet_cluster, tercet_cluster_free> handle_;
};

/// The next line of the library's log. Until the first call, warnings go to standard error.
inline std::optional<std::string> next_log_line() {
  const char *line = tercet_next_log_line();
  return line ? std::optional<std::string>(line) : std::nullopt;
}

} // namespace tercet
#endif
