// A part of tercet.hpp: errors, events and rows. Include that file instead.
#ifndef TERCET_TYPES_HPP
#define TERCET_TYPES_HPP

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

/// Every duration converts to this type without an overflow, also `no_timeout`.
using duration = std::chrono::duration<double, std::nano>;

namespace detail {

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

/// A key of a table, and its last value. It is a copy, so keep it as long as you like.
struct row {
  std::string key, value;
  std::uint64_t offset; ///< Of the event that has put it: the row's version.
};

/// The result of a watcher.
struct change : row {
  change_kind kind;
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
