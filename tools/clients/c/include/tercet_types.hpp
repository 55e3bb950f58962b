// A part of tercet.hpp: errors, events, rows, times and transactions. Include that file instead.
#ifndef TERCET_TYPES_HPP
#define TERCET_TYPES_HPP

#include <chrono>
#include <cmath>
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
  system = -TERCET_SYSTEM,
  id_reused = -TERCET_ID_REUSED,             ///< The id belongs to another event or transaction.
  sequence_reused = -TERCET_SEQUENCE_REUSED, ///< The sequences belong to other events, or may.
  rejected = -TERCET_REJECTED,               ///< The service has failed to apply this call.
  reply_forgotten = -TERCET_REPLY_FORGOTTEN  ///< The call was applied once, but its reply is no longer stored.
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

/// Every duration converts to this type without an overflow, also `no_timeout`.
using duration = std::chrono::duration<double, std::nano>;

namespace detail {

/// The place that stands for the event of `begin`. In a batch, the library refuses this place.
inline constexpr std::size_t only_event = static_cast<std::size_t>(-1) / 2;

inline int check(int result) {
  if (result < 0) throw error(result);
  return result;
}

/// In C, a negative timeout waits for ever.
inline std::int64_t to_timeout(std::chrono::milliseconds time) {
  return time == no_timeout ? -1 : time.count() < 0 ? 0 : time.count();
}

inline std::int64_t to_timeout_ns(duration time) {
  return time.count() >= 9e18 ? -1 : time.count() > 0 ? static_cast<std::int64_t>(time.count()) : 0;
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
  friend struct stored_event;
  const tercet_attribute *first_;
  std::size_t size_;
};

enum class change_kind {
  put = TERCET_PUT,
  erase = TERCET_DELETE,       ///< It has no value.
  caught_up = TERCET_CAUGHT_UP ///< It has only an offset: the last event that the rows so far include.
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
  std::string_view key; ///< The value of the first attribute "key". Empty: there is none.

  explicit stored_event(const tercet_stored_event &event)
      : offset(event.offset), sequence(event.sequence), timestamp_unix_ns(event.timestamp_unix_ns),
        written_unix_ns(event.written_unix_ns), topic(detail::view(event.topic)),
        producer(detail::view(event.producer)), body(detail::view(event.body)),
        attributes(event.attributes, event.attribute_count), priority(event.priority),
        key(detail::view(event.key)) {}

  /// Whether it puts or erases the row with its `key`, in the table `topic`. Nothing: it is no row.
  std::optional<change_kind> change() const {
    const int kind = detail::check(tercet_event_change(detail::bytes(topic), attributes.first_, attributes.size_));
    if (kind == 0) return std::nullopt;
    return static_cast<change_kind>(kind);
  }
  /// Whether the cluster has written this delete, because its row was due.
  bool is_expiry() const {
    return change() == change_kind::erase && tercet_event_is_expiry(detail::bytes(producer), TERCET_DELETE) > 0;
  }
  /// Whether it only sets or ends a timer. Only a filter for `tercet.later.` selects such an event.
  bool is_timer_row() const {
    const auto kind = change();
    return kind && tercet_event_is_timer_row(detail::bytes(topic), static_cast<int>(*kind)) > 0;
  }
};

/// An event to publish. It borrows its texts, so use it in the same expression:
/// `publisher.send(tercet::event("orders", body).key(account).id("o17"))`.
class event {
public:
  event(std::string_view topic, std::string_view body) : topic_(topic), body_(body) {}

  /// A shared consumer handles the events of one key in order. The key replaces all attributes named "key".
  event &key(std::string_view value) noexcept {
    key_ = value;
    return *this;
  }
  /// With an id, the cluster recognizes a repetition of the event. The id replaces all attributes named "tercet.id".
  event &id(std::string_view value) noexcept {
    id_ = value;
    return *this;
  }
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
    std::vector<tercet_attribute> merged;
    if (key_ || id_) merged = merge_attributes();
    const auto &all = merged.empty() ? attributes_ : merged;
    tercet_options options = options_;
    options.attributes = all.data();
    options.attribute_count = all.size();
    return detail::check(send(detail::bytes(topic_), detail::bytes(body_), &options));
  }

private:
  /// The key and the id come first, as in the other languages.
  std::vector<tercet_attribute> merge_attributes() const {
    constexpr std::string_view key_name = "key";
    constexpr std::string_view id_name = "tercet.id";
    std::vector<tercet_attribute> merged;
    merged.reserve(attributes_.size() + 2);
    if (key_) merged.push_back({detail::bytes(key_name), detail::bytes(*key_)});
    if (id_) merged.push_back({detail::bytes(id_name), detail::bytes(*id_)});
    for (const tercet_attribute &given : attributes_) {
      const std::string_view name = detail::view(given.name);
      const bool is_replaced = (key_ && name == key_name) || (id_ && name == id_name);
      if (!is_replaced) merged.push_back(given);
    }
    return merged;
  }

  std::string_view topic_, body_;
  std::optional<std::string_view> key_, id_;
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

/// A key of a table, and its last value. It is a copy, so keep it as long as you like.
struct row {
  std::string key, value;
  std::uint64_t offset; ///< Of the event that has put it: the row's version.
};

/// The result of a watcher.
struct change : row {
  change_kind kind;
};

/// When a row expires, or when a delayed event is due: `tercet::due::after(30s).named("o17")`.
class due {
public:
  explicit due(const tercet_due &time) : kind_(time.kind), ns_(time.ns) {
    if (time.name.data) name_ = detail::view(time.name);
  }
  /// This long after the cluster has got the request.
  static due after(duration delay) {
    const double ns = std::ceil(delay.count());
    return due({TERCET_AFTER, ns >= 9e18 ? INT64_MAX : ns >= 0 ? static_cast<std::int64_t>(ns) : -1, {}});
  }
  /// When the clocks of a majority of the nodes have reached this time. A time in the past is due at once.
  static due at(std::chrono::system_clock::time_point time) {
    return due({TERCET_AT, static_cast<std::int64_t>(detail::unix_ns(time)), {}});
  }
  /// With a name, programs can cancel the timer. It replaces a waiting timer with the same topic and name.
  due named(std::string_view name) const {
    due copy = *this;
    copy.name_ = name;
    return copy;
  }

  const std::optional<std::string> &name() const noexcept { return name_; }
  /// The time that is left. A delay counts from the read that has returned it.
  std::chrono::nanoseconds remaining() const {
    const auto now = kind_ == TERCET_AT ? detail::unix_ns(std::chrono::system_clock::now()) : 0;
    const std::int64_t left = ns_ - static_cast<std::int64_t>(now);
    return std::chrono::nanoseconds(left > 0 ? left : 0);
  }
  /// For a C function. It borrows the name.
  tercet_due get() const { return {kind_, ns_, name_ ? detail::bytes(*name_) : tercet_bytes{}}; }

private:
  int kind_;
  std::int64_t ns_;
  std::optional<std::string> name_;
};

/// A delayed event that waits. It is a copy.
struct timer {
  std::string topic, body;
  tercet::due due;      ///< Without a name, it has one that begins with '~'.
  std::uint64_t offset; ///< Of the event that has set the timer.
};

/// The delayed events that wait. For one thread at a time.
class timers {
public:
  explicit timers(tercet_timers *handle) : handle_(handle) {}

  /// The next ones, the earliest first. `filter` is a topic, or a prefix that ends in '*'.
  std::vector<timer> list(const std::string &filter = "*", std::size_t count_max = SIZE_MAX) {
    const tercet_timer *found = nullptr;
    std::size_t count = 0;
    detail::check(tercet_timers_list(handle_.get(), filter.c_str(), count_max, &found, &count));
    std::vector<timer> all;
    for (const tercet_timer *it = found; it != found + count; it++)
      all.push_back({std::string(detail::view(it->topic)), std::string(detail::view(it->body)), due(it->due), it->offset});
    return all;
  }
  /// The attribute "key" of the event at this place of the last `list`. Empty: it has none.
  std::string key(std::size_t place) {
    tercet_bytes found{};
    detail::check(tercet_timers_key(handle_.get(), place, &found));
    return std::string(detail::view(found));
  }
  /// True: its event is never published. False: there is no such timer, for example because it has fired.
  bool cancel(std::string_view topic, std::string_view name) {
    return detail::check(tercet_timers_cancel(handle_.get(), detail::bytes(topic), detail::bytes(name))) > 0;
  }

private:
  detail::owned<tercet_timers, tercet_timers_free> handle_;
};

/// A lock that this program holds. A thread renews it, and the destructor releases it. For any number of threads.
class table_lock {
public:
  explicit table_lock(tercet_lock *handle) : handle_(handle) {}

  /// The fencing token: each later holder has a higher one. Pass it to whatever the lock protects.
  std::uint64_t token() const {
    std::uint64_t found = 0;
    detail::check(tercet_lock_token(handle_.get(), &found));
    return found;
  }
  /// It turns false before the lock can have expired, and stays so. Call it before each step of the work.
  bool is_held() const noexcept { return tercet_lock_is_held(handle_.get()) > 0; }
  /// True: it is lost or released. False: it is still held after this time.
  bool wait_until_lost(std::chrono::milliseconds timeout) const {
    return detail::check(tercet_lock_wait_until_lost(handle_.get(), detail::to_timeout(timeout))) > 0;
  }
  /// The error `conflict`: it was lost before, so another program may have worked at the same time.
  void release() const { detail::check(tercet_lock_release(handle_.get())); }

private:
  detail::owned<tercet_lock, tercet_lock_free> handle_;
};

/// Up to 16 conditions and 1024 writes, which `transactions::commit` stores together or not at all. It copies all
/// arguments, and sends nothing. `commit` reports bad input.
class transaction {
public:
  /// Makes the transaction safe to repeat. Other writes under this id get `id_reused`.
  void id(std::string_view text) { id_ = text; }
  /// Names what the writes were computed from. A repetition must have the same input, and can have other writes.
  void input(std::string_view text) { input_ = text; }
  /// The key's row must have exactly this offset. `std::nullopt` or 0: the key must have no row.
  void require(std::string_view table, std::string_view key, std::optional<std::uint64_t> offset) {
    conditions_.push_back({copy(table), copy(key), offset.value_or(0), {}});
  }

  void send(std::string_view topic, std::string_view body) { add(TERCET_WRITE_SEND, topic, {}, body); }
  void send(const event &event) { add_event(event, {}); }
  /// Adds an event that readers get when it is due.
  void send_later(const event &event, const due &time) { add_event(event, keep(time).get()); }
  /// Cancels the timer with this name. It is no error if the timer has fired already.
  void cancel(std::string_view topic, std::string_view name) { add(TERCET_WRITE_CANCEL, topic, name, {}); }
  void put(std::string_view table, std::string_view key, std::string_view value) {
    add(TERCET_WRITE_PUT, table, key, value);
  }
  /// Like `put`, for a row that expires.
  void put_expiring(std::string_view table, std::string_view key, std::string_view value, const due &expiry) {
    add(TERCET_WRITE_PUT, table, key, value, keep(expiry).get());
  }
  /// Deletes a row. It is no error if the key has none.
  void erase(std::string_view table, std::string_view key) { add(TERCET_WRITE_DELETE, table, key, {}); }

private:
  friend class transactions;

  template <class T> const T &keep(T value) {
    const auto kept = std::make_shared<T>(std::move(value));
    kept_.push_back(kept);
    return *kept;
  }
  tercet_bytes copy(std::string_view text) { return detail::bytes(keep(std::string(text))); }

  void add(int kind, std::string_view topic, std::string_view key, std::string_view body, tercet_due time = {},
           const tercet_options *options = nullptr) {
    writes_.push_back({kind, copy(topic), copy(key), copy(body), options, time, {}});
  }
  void add_event(const event &event, tercet_due time) {
    event.apply([&](tercet_bytes topic, tercet_bytes body, const tercet_options *borrowed) {
      std::vector<tercet_attribute> copies;
      for (const attribute given : attributes(borrowed->attributes, borrowed->attribute_count))
        copies.push_back({copy(given.name), copy(given.value)});
      tercet_options options = *borrowed;
      options.attributes = keep(std::move(copies)).data();
      add(TERCET_WRITE_SEND, detail::view(topic), {}, detail::view(body), time, &keep(options));
      return 0;
    });
  }

  /// The structs of C point to these values. They never move or change, so copies of a transaction share them.
  std::vector<std::shared_ptr<const void>> kept_;
  std::optional<std::string> id_;
  std::optional<std::string> input_;
  std::vector<tercet_condition> conditions_;
  std::vector<tercet_write> writes_;
};

/// The cluster has written a transaction durably.
struct committed {
  std::uint64_t offset; ///< Of the first write. The other writes follow without a gap.
  bool is_duplicate;    ///< The id was known, so nothing was written, and `offset` is that of the original.
};

/// Commits transactions. Open it once, and keep it. For any number of threads; copies share the connections.
class transactions {
public:
  explicit transactions(tercet_transactions *handle) : handle_(handle, tercet_transactions_free) {}

  /// Returns when all writes are durable. If a condition doesn't hold, the error is `conflict`. After the error
  /// `not_acknowledged`, the transaction may be stored or not; with an id, it is safe to repeat. After other errors,
  /// this call has stored nothing.
  committed commit(const transaction &write) const {
    const tercet_bytes id = write.id_ ? detail::bytes(*write.id_) : tercet_bytes{};
    const tercet_bytes input = write.input_ ? detail::bytes(*write.input_) : tercet_bytes{};
    tercet_committed found{};
    detail::check(tercet_transactions_commit_with_input(handle_.get(), id, input, write.conditions_.data(),
                                                        write.conditions_.size(), write.writes_.data(),
                                                        write.writes_.size(), &found));
    return {found.offset, found.is_duplicate != 0};
  }

private:
  std::shared_ptr<tercet_transactions> handle_;
};

struct table_status {
  std::string name;
  std::uint64_t rows;
  std::uint64_t bytes; ///< Its part of the setting tables.bytes_max.
};

namespace detail {

inline std::optional<std::uint64_t> known(std::uint64_t offset) {
  return offset > 0 ? std::optional(offset) : std::nullopt;
}
inline ack ack_of(const tercet_ack &found) {
  return {found.sequence, known(found.offset), found.is_duplicate != 0};
}
inline row row_of(const tercet_row &found) {
  return {std::string(view(found.key)), std::string(view(found.value)), found.offset};
}

} // namespace detail

} // namespace tercet
#endif
