// A part of tercet.hpp: calls of a service. Include that file instead.
#ifndef TERCET_CALLER_HPP
#define TERCET_CALLER_HPP

#include "tercet_types.hpp"

namespace tercet {

/// The reply of a service to a call. It is a copy, so keep it as long as you like.
struct reply {
  std::string body;
  std::uint64_t sequence;
  /// Of the call; for a duplicate, of the first one. Empty: not known.
  std::optional<std::uint64_t> offset;
  /// An earlier call has this id (the attribute "tercet.id") or this sequence, and this is its reply.
  bool is_duplicate;
};

/// The result of one call: `rejected`, `reply_forgotten` or `id_reused`. The caller remains usable.
class call_error : public error {
public:
  call_error(int result, const tercet_reply &call)
      : error(result), sequence_(call.sequence), offset_(call.offset) {}

  std::uint64_t sequence() const noexcept { return sequence_; }
  /// Empty: not known.
  std::optional<std::uint64_t> offset() const noexcept { return detail::known(offset_); }

private:
  std::uint64_t sequence_, offset_;
};

/// Publishes requests, and gets the replies of the service that runs in the nodes. The service applies each call
/// once, also if a node fails meanwhile. For one thread at a time.
class caller {
public:
  explicit caller(tercet_caller *handle) : handle_(handle) {}

  /// Waits for the reply. After `not_acknowledged`, the service may still apply the call, and `poll` returns its reply.
  reply call(std::string_view topic, std::string_view body) { return call(event(topic, body)); }
  reply call(const event &event) {
    const tercet_reply *found = nullptr;
    event.apply([&](auto... parts) {
      const int result = tercet_caller_call(handle_.get(), parts..., &found);
      return check_call(result, found);
    });
    return reply_of(*found);
  }
  /// Doesn't wait for the reply, but while too many calls are in flight. Returns the sequence.
  std::uint64_t send(std::string_view topic, std::string_view body) { return send(event(topic, body)); }
  std::uint64_t send(const event &event) {
    std::uint64_t sequence = 0;
    event.apply([&](auto... parts) { return tercet_caller_send(handle_.get(), parts..., &sequence); });
    return sequence;
  }
  /// Never waits. Empty: too many calls are in flight.
  std::optional<std::uint64_t> try_send(std::string_view topic, std::string_view body) {
    return try_send(event(topic, body));
  }
  std::optional<std::uint64_t> try_send(const event &event) {
    std::uint64_t sequence = 0;
    const int sent = event.apply([&](auto... parts) { return tercet_caller_try_send(handle_.get(), parts..., &sequence); });
    return sent > 0 ? std::optional(sequence) : std::nullopt;
  }
  /// The reply to the oldest call that you have sent, or its `call_error`. Empty: it has not arrived yet, or `wake`
  /// has ended the wait.
  std::optional<reply> poll(std::chrono::milliseconds timeout) { return poll_for(timeout); }
  std::optional<reply> poll_for(duration timeout) {
    const tercet_reply *found = nullptr;
    const int result = tercet_caller_poll_ns(handle_.get(), detail::to_timeout_ns(timeout), &found);
    if (check_call(result, found) == 0) return std::nullopt;
    return reply_of(*found);
  }
  /// The number of calls whose results you haven't got yet.
  std::size_t in_flight() { return static_cast<std::size_t>(detail::check(tercet_caller_in_flight(handle_.get()))); }

  /// As for a publisher.
  bool uses_shared_memory() const { return detail::check(tercet_caller_uses_shared_memory(handle_.get())) > 0; }
  int fd() { return detail::check(tercet_caller_fd(handle_.get())); }
  bool arm() { return detail::check(tercet_caller_arm(handle_.get())) > 0; }
  void wake() const noexcept { tercet_caller_wake(handle_.get()); }
  void close() { detail::check(tercet_caller_close(handle_.release())); }

private:
  static int check_call(int result, const tercet_reply *found) {
    if (result < 0 && found) throw call_error(result, *found);
    return detail::check(result);
  }
  static reply reply_of(const tercet_reply &found) {
    return {std::string(detail::view(found.body)), found.sequence, detail::known(found.offset), found.is_duplicate != 0};
  }

  detail::owned<tercet_caller, tercet_caller_free> handle_;
};

} // namespace tercet
#endif
