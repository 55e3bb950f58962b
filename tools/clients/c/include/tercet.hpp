// The client of the Tercet event log, for C++17. It needs nothing but the C library behind tercet.h, which
// also has the rules for memory, threads and texts. docs/C_AND_CPP.md has examples.
//
// Functions throw tercet::error, unless they are noexcept. A timeout of 0 or less doesn't wait;
// tercet::forever does so for ever.
#ifndef TERCET_HPP
#define TERCET_HPP

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <iterator>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "tercet.h"

namespace tercet {

/// What a program can do about an error.
enum class error_kind {
  unavailable = -TERCET_UNAVAILABLE,           ///< No node, leader or progress in time. Call again.
  not_acknowledged = -TERCET_NOT_ACKNOWLEDGED, ///< The event was taken. Don't publish it again, but flush.
  bad_input = -TERCET_BAD_INPUT,
  refused = -TERCET_REFUSED,
  publisher_ended = -TERCET_PUBLISHER_ENDED, ///< Open the publisher or consumer again.
  limit_reached = -TERCET_LIMIT_REACHED,
  not_found = -TERCET_NOT_FOUND,
  data_loss = -TERCET_DATA_LOSS,
  conflict = -TERCET_CONFLICT,
  interrupted = -TERCET_INTERRUPTED,
  system = -TERCET_SYSTEM
};

/// Why a call failed. `what()` also says what to do.
class error : public std::runtime_error {
public:
  /// The last error of a C function on this thread, which has returned this result.
  explicit error(int result)
      : std::runtime_error(tercet_error_text()), kind_(static_cast<error_kind>(-result)),
        is_temporary_(tercet_error_is_temporary() != 0) {}

  error_kind kind() const noexcept { return kind_; }
  /// No node, leader or progress was found in time, and the client remains usable.
  bool is_temporary() const noexcept { return is_temporary_; }

private:
  error_kind kind_;
  bool is_temporary_;
};

/// For programs with Qt, where `forever` is a macro.
inline constexpr std::chrono::milliseconds no_timeout = (std::chrono::milliseconds::max)();
#pragma push_macro("forever")
#undef forever
inline constexpr std::chrono::milliseconds forever = no_timeout;
#pragma pop_macro("forever")

namespace detail {

inline int check(int result) {
  if (result < 0) throw error(result);
  return result;
}

/// In C, a negative timeout waits for ever.
inline std::int64_t to_timeout(std::chrono::milliseconds time) {
  return time == no_timeout ? -1 : time.count() < 0 ? 0 : time.count();
}

inline tercet_bytes bytes(std::string_view view) { return {view.data(), view.size()}; }
inline std::string_view view(tercet_bytes bytes) {
  return {static_cast<const char *>(bytes.data), bytes.size};
}

inline std::uint64_t unix_ns(std::chrono::system_clock::time_point time) {
  const auto ns = std::chrono::duration_cast<std::chrono::nanoseconds>(time.time_since_epoch()).count();
  return ns > 0 ? static_cast<std::uint64_t>(ns) : 0;
}

/// Never empty, because C takes no null.
inline std::vector<const char *> texts(const std::vector<std::string> &list) {
  std::vector<const char *> texts(list.size() + 1);
  for (std::size_t at = 0; at < list.size(); at++)
    texts[at] = list[at].c_str();
  return texts;
}

template <class T, void (*Free)(T *)> struct deleter {
  void operator()(T *handle) const noexcept { Free(handle); }
};
template <class T, void (*Free)(T *)> using owned = std::unique_ptr<T, deleter<T, Free>>;

} // namespace detail

/// Any data as the body of an event, for example `tercet::bytes(&order, sizeof order)`.
inline std::string_view bytes(const void *data, std::size_t size) {
  return {static_cast<const char *>(data), size};
}

struct attribute {
  std::string_view name, value;
};

/// The attributes of a stored event: `for (auto [name, value] : event.attributes)`.
class attributes {
public:
  class iterator {
  public:
    using iterator_category = std::input_iterator_tag;
    using iterator_concept = std::forward_iterator_tag;
    using value_type = attribute;
    using difference_type = std::ptrdiff_t;
    using reference = attribute;
    struct pointer {
      attribute value;
      const attribute *operator->() const { return &value; }
    };

    iterator() = default;
    explicit iterator(const tercet_attribute *at) : at_(at) {}
    attribute operator*() const { return {detail::view(at_->name), detail::view(at_->value)}; }
    pointer operator->() const { return {**this}; }
    iterator &operator++() {
      ++at_;
      return *this;
    }
    iterator operator++(int) { return iterator{at_++}; }
    bool operator==(const iterator &other) const { return at_ == other.at_; }
    bool operator!=(const iterator &other) const { return at_ != other.at_; }

  private:
    const tercet_attribute *at_ = nullptr;
  };

  using value_type = attribute;
  using const_iterator = iterator;

  attributes(const tercet_attribute *first, std::size_t size) : first_(first), size_(size) {}
  iterator begin() const { return iterator{first_}; }
  iterator end() const { return iterator{first_ + size_}; }
  std::size_t size() const noexcept { return size_; }
  bool empty() const noexcept { return size_ == 0; }

private:
  const tercet_attribute *first_;
  std::size_t size_;
};

/// An event in the log. It is borrowed: valid until the next call of its subscriber or consumer.
struct stored_event {
  std::uint64_t offset;            ///< Its position among all events, from 1.
  std::uint64_t sequence;          ///< Its number within its producer, from 1.
  std::uint64_t timestamp_unix_ns; ///< The producer's clock.
  std::uint64_t written_unix_ns;   ///< The leader's clock.
  std::string_view topic, producer, body;
  tercet::attributes attributes;
  std::uint8_t priority;

  explicit stored_event(const tercet_stored_event &event)
      : offset(event.offset), sequence(event.sequence), timestamp_unix_ns(event.timestamp_unix_ns),
        written_unix_ns(event.written_unix_ns), topic(detail::view(event.topic)),
        producer(detail::view(event.producer)), body(detail::view(event.body)),
        attributes(event.attributes, event.attribute_count), priority(event.priority) {}
};

/// An event to publish. It borrows its texts, so use it in the same expression:
/// `publisher.send(tercet::event("orders", body).with_attribute("trace", id))`.
class event {
public:
  event(std::string_view topic, std::string_view body) : topic_(topic), body_(body) {}

  event &with_attribute(std::string_view name, std::string_view value) {
    attributes_.push_back({detail::bytes(name), detail::bytes(value)});
    return *this;
  }
  /// Passed on to subscribers; Tercet doesn't use it.
  event &with_priority(std::uint8_t priority) noexcept {
    options_.priority = priority;
    return *this;
  }
  /// Default: now.
  event &with_timestamp_unix_ns(std::uint64_t timestamp) noexcept {
    options_.timestamp_unix_ns = timestamp;
    return *this;
  }

  /// Calls a C function that sends events.
  template <class Send> int apply(Send &&send) const {
    tercet_options options = options_;
    options.attributes = attributes_.data();
    options.attribute_count = attributes_.size();
    return detail::check(send(detail::bytes(topic_), detail::bytes(body_), &options));
  }

private:
  std::string_view topic_, body_;
  std::vector<tercet_attribute> attributes_;
  tercet_options options_{};
};

/// The cluster has written an event durably.
struct ack {
  std::uint64_t sequence;
  /// For a duplicate, that of the first event. Empty: not known.
  std::optional<std::uint64_t> offset;
  /// An earlier event has this sequence or this id (the attribute "tercet.id"), so this one wasn't written.
  bool is_duplicate;
};

namespace detail {

inline std::optional<std::uint64_t> known(std::uint64_t offset) {
  return offset > 0 ? std::optional(offset) : std::nullopt;
}
inline ack ack_of(const tercet_ack &found) {
  return {found.sequence, known(found.offset), found.is_duplicate != 0};
}

} // namespace detail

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
  /// Returns when all events are durable that were sent before.
  void flush() const { detail::check(tercet_shared_publisher_flush(handle_.get())); }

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

  /// Returns the acknowledgements that have arrived. If there are none, it waits for the first one.
  std::vector<ack> poll(std::chrono::milliseconds timeout) {
    std::vector<ack> acks;
    tercet_ack chunk[64];
    int count = detail::check(
        tercet_publisher_poll(handle_.get(), detail::to_timeout(timeout), chunk, std::size(chunk)));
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
  /// Flushes and closes, also after an error. Without it, the destructor waits for at most a second.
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

/// The events that a handler publishes for one event.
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
  /// only a part of a batch may come again. After an exception, the events come again one by one, so only the
  /// bad one becomes a dead letter.
  template <class Handler>
  void run_batch(std::size_t events_max, std::chrono::milliseconds wait, Handler &&handler) {
    repeat([&] {
      auto batch = begin_batch(events_max, wait, no_timeout);
      if (batch) attempt([&] { handler(*batch); });
      return batch.has_value();
    });
  }

  /// Like `run` for at most one event, for programs with a loop of their own. False: no attempt could begin in
  /// time. An event can still be there, for example if it has failed and comes again later.
  template <class Handler> bool run_once(std::chrono::milliseconds timeout, Handler &&handler) {
    const auto event = begin(timeout);
    tercet::outputs outputs = this->outputs();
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
  /// The same for a batch. If `timeout` ends before `wait`, the next call continues to collect.
  std::optional<tercet::batch> begin_batch(std::size_t events_max, std::chrono::milliseconds wait,
                                           std::chrono::milliseconds timeout) {
    const int size = detail::check(tercet_consumer_begin_batch(
        handle_.get(), events_max, detail::to_timeout(wait), detail::to_timeout(timeout)));
    if (size == 0) return std::nullopt;
    return tercet::batch(handle_.get(), static_cast<std::size_t>(size));
  }
  /// Of the current attempt.
  tercet::outputs outputs() { return tercet::outputs(handle_.get()); }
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

  /// After so many failed attempts, an event becomes a dead letter. 0: never. Default: 5, and more in an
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
  /// Marks the last event as done, and returns when the position is stored.
  void flush() { detail::check(tercet_consumer_flush(handle_.get())); }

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

  /// `start` is only for a new name. While another program uses the name, this one stands by.
  tercet::consumer consumer(const std::string &name, const start_at &start, const std::string &filter) const {
    return consumer_of(name, start, {filter});
  }
  tercet::consumer consumer_of(const std::string &name, const start_at &start,
                               const std::vector<std::string> &filters) const {
    return open_consumer(tercet_consumer_open_list, name, start, filters);
  }

  /// The same, but all programs with this name share the events. Those with the same attribute "key" are
  /// handled one after the other, in order.
  tercet::consumer shared_consumer(const std::string &name, const start_at &start,
                                   const std::string &filter) const {
    return shared_consumer_of(name, start, {filter});
  }
  tercet::consumer shared_consumer_of(const std::string &name, const start_at &start,
                                      const std::vector<std::string> &filters) const {
    return open_consumer(tercet_consumer_open_shared_list, name, start, filters);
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
  /// The same, but deleted events are the error `not_found`. Use it for a start.
  std::uint64_t offset_at_strict(std::chrono::system_clock::time_point time) const {
    std::uint64_t offset = 0;
    detail::check(tercet_cluster_offset_at_strict(handle_.get(), detail::unix_ns(time), &offset));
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

  tercet::consumer open_consumer(decltype(&tercet_consumer_open_list) open, const std::string &name,
                                 const start_at &start, const std::vector<std::string> &filters) const {
    tercet_consumer *consumer = nullptr;
    detail::check(open(handle_.get(), name.c_str(), start.c_str(), detail::texts(filters).data(), filters.size(),
                       &consumer));
    return tercet::consumer(consumer);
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
