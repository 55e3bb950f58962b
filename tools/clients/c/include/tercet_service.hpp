// A part of tercet.hpp: a service in its own process. Include that file instead.
#ifndef TERCET_SERVICE_HPP
#define TERCET_SERVICE_HPP

#include "tercet_types.hpp"

namespace tercet {

/// Throw this in `apply` to refuse the event. It becomes a dead letter, and its caller gets the error `rejected`.
/// Changes of the state are not undone, so check first.
class rejection : public std::runtime_error {
public:
  using std::runtime_error::runtime_error;
};

/// The outputs of one event. They are stored together or not at all.
class service_outputs {
public:
  explicit service_outputs(tercet_service *handle) : handle_(handle) {}

  /// The reply to a call.
  void reply(std::string_view body) { detail::check(tercet_service_reply(handle_, detail::bytes(body))); }
  void send(std::string_view topic, std::string_view body) { send(event(topic, body)); }
  void send(const event &event) {
    event.apply([&](auto... parts) { return tercet_service_send(handle_, parts...); });
  }
  /// Adds an event that readers get when it is due.
  void send_later(const event &event, const due &time) {
    event.apply([&](auto... parts) { return tercet_service_send_later(handle_, parts..., time.get()); });
  }
  /// Cancels the timer with this name.
  void cancel(std::string_view topic, std::string_view name) {
    detail::check(tercet_service_cancel(handle_, detail::bytes(topic), detail::bytes(name)));
  }
  void put(std::string_view table, std::string_view key, std::string_view value) {
    detail::check(tercet_service_put(handle_, detail::bytes(table), detail::bytes(key), detail::bytes(value)));
  }
  /// Like `put`, for a row that expires.
  void put_expiring(std::string_view table, std::string_view key, std::string_view value, const due &expiry) {
    detail::check(tercet_service_put_expiring(handle_, detail::bytes(table), detail::bytes(key), detail::bytes(value),
                                              expiry.get()));
  }
  /// Deletes a row.
  void erase(std::string_view table, std::string_view key) {
    detail::check(tercet_service_delete(handle_, detail::bytes(table), detail::bytes(key)));
  }

private:
  tercet_service *handle_;
};

/// A deterministic state machine. Each node runs its own copy, and gives it the same events.
class service {
public:
  service() = default;
  service(const service &) = default;
  service(service &&) = default;
  service &operator=(const service &) = default;
  service &operator=(service &&) = default;
  virtual ~service() = default;

  /// Any exception except `rejection` and the error of an output leaves `serve`, which counts as a crash.
  virtual void apply(const stored_event &event, service_outputs &outputs) = 0;
  /// The whole state. Without `hash`, equal states must give equal bytes.
  virtual std::string save() const = 0;
  /// Replaces the state by a saved one.
  virtual void load(std::string_view state) = 0;
  virtual std::string query(std::string_view /*request*/) const { return {}; }
  /// Equal for equal states, on each node.
  virtual std::optional<std::uint64_t> hash() const { return std::nullopt; }
};

/// Runs a service in this process, until its node stops. The node starts the process, as its `[[services]]` says.
/// `version` names the build in up to 64 bytes. The default is a checksum of the program.
inline void serve(service &machine, const std::string &version = {}) {
  tercet_service *handle = nullptr;
  detail::check(tercet_service_open(version.c_str(), &handle));
  const detail::owned<tercet_service, tercet_service_free> owner(handle);
  const auto write = [&](std::string_view bytes) { detail::check(tercet_service_write(handle, detail::bytes(bytes))); };
  const auto fail = [&](const std::exception &reason) { tercet_service_fail(handle, detail::bytes(reason.what())); };
  service_outputs outputs(handle);
  const tercet_stored_event *event = nullptr;
  tercet_bytes bytes{};
  while (const int task = detail::check(tercet_service_next(handle, &event, &bytes))) {
    try {
      if (task == TERCET_TASK_APPLY) machine.apply(stored_event(*event), outputs);
      if (task == TERCET_TASK_QUERY) write(machine.query(detail::view(bytes)));
      if (task == TERCET_TASK_SAVE) write(machine.save());
      if (task == TERCET_TASK_LOAD) machine.load(detail::view(bytes));
      if (const auto hash = task == TERCET_TASK_HASH ? machine.hash() : std::nullopt) tercet_service_set_hash(handle, *hash);
    } catch (const rejection &reason) {
      fail(reason);
    } catch (const error &reason) {
      fail(reason);
    } catch (const std::exception &reason) {
      // An exception such as `bad_alloc` may happen on one node only, so it must not become an event's result.
      if (task == TERCET_TASK_APPLY) throw;
      fail(reason);
    }
  }
}

} // namespace tercet
#endif
