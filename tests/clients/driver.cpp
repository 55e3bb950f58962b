// The driver in C++. tests/clients/main.rs describes its commands.
#include <cstdlib>
#include <functional>
#include <iostream>
#include <map>
#include <sys/wait.h>
#include <tercet.hpp>
#include <unistd.h>

using namespace std::string_literals;
using fields = std::vector<std::string>;

static std::optional<tercet::cluster> cluster;
static std::optional<tercet::publisher> publisher;
static std::optional<tercet::caller> caller;
static std::optional<tercet::subscriber> subscriber;
static std::optional<tercet::consumer> consumer;
static std::optional<tercet::table> table;
static std::optional<tercet::watcher> watcher;
static tercet::transaction transaction;

static std::string encode(std::string_view bytes) {
  const char *digits = "0123456789abcdef";
  std::string field;
  for (unsigned char byte : bytes) {
    if (byte > ' ' && byte < 127 && byte != '%')
      field += static_cast<char>(byte);
    else
      field += {'%', digits[byte >> 4], digits[byte & 15]};
  }
  return field;
}

static std::string decode(const std::string &field) {
  std::string bytes;
  for (std::size_t at = 0; at < field.size(); at++) {
    if (field[at] == '%') {
      bytes += static_cast<char>(std::stoi(field.substr(at + 1, 2), nullptr, 16));
      at += 2;
    } else {
      bytes += field[at];
    }
  }
  return bytes;
}

static fields split(const std::string &line) {
  fields found;
  for (std::size_t start = 0, end = 0; end != std::string::npos; start = end + 1) {
    end = line.find(' ', start);
    found.push_back(decode(line.substr(start, end - start)));
  }
  return found;
}

static std::chrono::milliseconds timeout(const std::string &ms) {
  return std::chrono::milliseconds(std::stoll(ms));
}

/// Calls `wait` with milliseconds, or `wait_for` with microseconds if the timeout has a fraction.
template <class Client, class Wait, class WaitFor>
static auto with_timeout(const std::string &ms, Client &client, Wait wait, WaitFor wait_for) {
  if (ms.find('.') == std::string::npos) return (client.*wait)(timeout(ms));
  return (client.*wait_for)(std::chrono::microseconds(static_cast<long>(std::stod(ms) * 1000)));
}

/// The event of a command. Its fields begin behind the name of the command.
static tercet::event event(const fields &f) {
  tercet::event event(f.at(1), f.at(2));
  event.with_priority(static_cast<std::uint8_t>(std::stoi(f.at(3))))
      .with_timestamp_unix_ns(std::stoull(f.at(4)));
  for (std::size_t at = 5; at + 1 < f.size(); at += 2)
    event.with_attribute(f[at], f[at + 1]);
  return event;
}

static std::string show(const tercet::stored_event &event) {
  std::string line = "event";
  for (std::uint64_t number :
       {event.offset, event.sequence, event.timestamp_unix_ns, std::uint64_t{event.priority}})
    line += ' ' + std::to_string(number);
  for (std::string_view part : {event.topic, event.producer, event.body})
    line += ' ' + encode(part);
  for (auto [name, value] : event.attributes)
    line += ' ' + encode(name) + ' ' + encode(value);
  return line;
}

static void run(const std::string &topic, const std::string &last) {
  consumer->run([&](const tercet::stored_event &event, tercet::outputs &outputs) {
    outputs.send(topic, event.body);
    if (event.body == last) consumer->wake();
    if (event.body.substr(0, 3) == "bad") throw std::runtime_error("bad event");
  });
}

static void run_batch(const std::string &name) {
  consumer->run_batch(2, tercet::forever, [&](const tercet::batch &batch) {
    for (std::size_t place = 0; place < batch.size(); place++)
      batch.outputs(place).put(name, batch[place].key, batch[place].body);
    consumer->wake();
  });
}

/// The fields of a row, after a space.
static std::string show(const tercet::row &row) {
  return ' ' + encode(row.key) + ' ' + encode(row.value) + ' ' + std::to_string(row.offset);
}

static std::string show(const tercet::change &change) {
  const char *kind = change.kind == tercet::change_kind::put     ? "ok put"
                     : change.kind == tercet::change_kind::erase ? "ok delete"
                                                                 : "ok caught_up";
  return kind + show(static_cast<const tercet::row &>(change));
}

static std::uint64_t put(const std::string &key, const std::string &value, const std::string &condition) {
  if (condition.empty()) return table->put(key, value);
  if (condition == "absent") return table->put_if(key, value, std::nullopt);
  return table->put_if(key, value, std::stoull(condition));
}

/// The field begins with '@'.
static std::chrono::system_clock::time_point parse_time(const std::string &field) {
  const std::chrono::nanoseconds since_1970(std::stoll(field.substr(1)));
  return std::chrono::system_clock::time_point(since_1970);
}

static void close_reader() {
  subscriber.reset();
  consumer.reset();
}

static void open_reader(const std::string &name, const std::string &key, std::string start, const std::string &end,
                        const fields &filters) {
  close_reader();
  if (start[0] == '@') start = std::to_string(cluster->offset_since_in(filters, parse_time(start)));
  if (!name.empty()) {
    consumer = cluster->consumer_of(name, start, filters);
    return;
  }
  subscriber = key.empty() ? cluster->subscribe_to(start, filters) : cluster->subscribe_by_key(start, filters, key);
  if (end[0] == '@')
    subscriber->end_before_time(parse_time(end));
  else
    subscriber->end_before(end == "end" ? cluster->last_offset().value_or(0) + 1 : std::stoull(end));
}

/// The answer for the reply that `get` returns, or for the error of its call.
static std::string show_reply(const std::function<std::optional<tercet::reply>()> &get) {
  const auto begin = [](std::uint64_t sequence, std::optional<std::uint64_t> offset) {
    return "ok " + std::to_string(sequence) + ' ' + std::to_string(offset.value_or(0));
  };
  try {
    const auto reply = get();
    if (!reply) return "none";
    return begin(reply->sequence, reply->offset) + (reply->is_duplicate ? " 1 " : " 0 ") + encode(reply->body);
  } catch (const tercet::call_error &error) {
    const std::string kind = std::to_string(static_cast<int>(error.kind()));
    return begin(error.sequence(), error.offset()) + " error " + kind + ' ' + encode(error.what());
  }
}

using command = std::function<std::string(const fields &)>;

/// A command whose answer has no fields.
static command plain(std::function<void(const fields &)> call) {
  return [call](const fields &f) {
    call(f);
    return "ok"s;
  };
}

static const std::map<std::string, command> commands{
    {"cluster", plain([](auto &f) {
       tercet::cluster opened(f.at(1));
       opened.timeout(timeout(f.at(2)));
       if (!f.at(3).empty()) opened.tls_cert(f[3]);
       cluster = std::move(opened);
     })},
    {"spin", plain([](auto &f) { cluster->spin(std::chrono::duration<double, std::milli>(std::stod(f.at(1)))); })},
    {"shared_memory",
     [](auto &) {
       auto field = [](auto &client) { return client->uses_shared_memory() ? " 1"s : " 0"s; };
       return "ok" + field(publisher) + field(subscriber) + field(consumer);
     }},
    {"no_delay_publisher", plain([](auto &) {
       publisher = cluster->anonymous_publisher();
       publisher->set_no_delay(true);
     })},
    {"last_offset", [](auto &) { return "ok " + std::to_string(cluster->last_offset().value_or(0)); }},
    {"query",
     [](auto &f) {
       const std::uint64_t offset = std::stoull(f.at(3));
       return "ok " + encode(offset > 0 ? cluster->query(f[1], f[2], offset) : cluster->query(f[1], f[2]));
     }},
    {"publisher",
     [](auto &f) {
       publisher.reset();
       publisher = f.at(1).empty() ? cluster->anonymous_publisher() : cluster->publisher(f[1]);
       return "ok " + std::to_string(publisher->next_sequence());
     }},
    {"set_next_sequence", plain([](auto &f) { publisher->set_next_sequence(std::stoull(f.at(1))); })},
    {"send", [](auto &f) { return "ok " + std::to_string(publisher->send(event(f))); }},
    {"publish",
     [](auto &f) {
       const tercet::ack ack = publisher->publish(event(f));
       return "ok " + std::to_string(ack.sequence) + ' ' + std::to_string(ack.offset.value_or(0)) +
              (ack.is_duplicate ? " 1" : " 0");
     }},
    {"flush", plain([](auto &) { publisher->flush(); })},
    {"close", plain([](auto &) {
       tercet::publisher closing = std::move(publisher).value();
       publisher.reset();
       closing.close();
     })},
    {"caller", plain([](auto &f) {
       caller.reset();
       caller = (f.at(2).empty() ? cluster->anonymous_publisher() : cluster->publisher(f[2])).into_caller(f[1]);
     })},
    {"call", [](auto &f) { return show_reply([&] { return caller->call(event(f)); }); }},
    {"send_call", [](auto &f) { return "ok " + std::to_string(caller->send(event(f))); }},
    {"poll_call", [](auto &f) { return show_reply([&] { return caller->poll(timeout(f.at(1))); }); }},
    {"subscriber", plain([](auto &f) {
       subscriber.reset();
       subscriber = cluster->subscribe(f.at(1), f.at(2));
     })},
    {"reader", plain([](auto &f) { open_reader(f.at(1), f.at(2), f.at(3), f.at(4), {f.begin() + 5, f.end()}); })},
    {"close_reader", plain([](auto &) { close_reader(); })},
    {"next",
     [](auto &f) {
       auto event = with_timeout(f.at(1), *subscriber, &tercet::subscriber::next, &tercet::subscriber::next_for);
       return event ? show(*event) : "none"s;
     }},
    {"position", [](auto &) { return "ok " + subscriber->position(); }},
    {"consumer", plain([](auto &f) {
       consumer.reset();
       consumer = cluster->consumer(f.at(1), f.at(2), f.at(3));
       consumer->attempts(static_cast<std::uint32_t>(std::stoul(f.at(4))));
     })},
    {"shared_consumer", plain([](auto &f) {
       consumer = cluster->shared_consumer(f.at(1), f.at(2), f.at(3));
       consumer->attempts(static_cast<std::uint32_t>(std::stoul(f.at(4))));
     })},
    {"is_takeover", [](auto &) { return "ok "s + (consumer->outputs().is_takeover() ? "1" : "0"); }},
    {"begin",
     [](auto &f) {
       auto event = with_timeout(f.at(1), *consumer, &tercet::consumer::begin, &tercet::consumer::begin_for);
       return event ? show(*event) : "none"s;
     }},
    {"output", plain([](auto &f) { consumer->outputs().send(event(f)); })},
    {"commit", plain([](auto &) { consumer->commit(); })},
    {"fail", plain([](auto &f) { consumer->fail(f.at(1)); })},
    {"reject", plain([](auto &f) { consumer->reject(f.at(1)); })},
    {"run", plain([](auto &f) { run(f.at(1), f.at(2)); })},
    {"flush_consumer", plain([](auto &) { consumer->flush(); })},
    {"table", plain([](auto &f) { table = cluster->table(f.at(1)); })},
    {"tables",
     [](auto &) {
       std::string line = "ok";
       for (const tercet::table_status &found : cluster->tables())
         line += ' ' + encode(found.name) + ' ' + std::to_string(found.rows) + ' ' + std::to_string(found.bytes);
       return line;
     }},
    {"get",
     [](auto &f) {
       const std::uint64_t offset = std::stoull(f.at(2));
       auto row = offset > 0 ? table->get_at(f[1], offset) : table->get(f[1]);
       return row ? "ok" + show(*row) : "none"s;
     }},
    {"list",
     [](auto &f) {
       std::string line = "ok";
       for (const tercet::row &row : table->list(f.at(1)))
         line += show(row);
       return line;
     }},
    {"put", [](auto &f) { return "ok " + std::to_string(put(f.at(1), f.at(2), f.at(3))); }},
    {"delete",
     [](auto &f) {
       return "ok " + std::to_string(f.at(2).empty() ? table->erase(f[1]) : table->erase_if(f[1], std::stoull(f[2])));
     }},
    {"delete_prefix", [](auto &f) { return "ok " + std::to_string(table->erase_prefix(f.at(1))); }},
    {"clear", [](auto &) { return "ok " + std::to_string(table->clear()); }},
    {"watch", plain([](auto &f) { watcher = table->watch(f.at(1)); })},
    {"change",
     [](auto &f) {
       auto change = with_timeout(f.at(1), *watcher, &tercet::watcher::next, &tercet::watcher::next_for);
       return change ? show(*change) : "none"s;
     }},
    {"send_put", [](auto &f) { return "ok " + std::to_string(publisher->put(f.at(1), f.at(2), f.at(3))); }},
    {"send_delete", [](auto &f) { return "ok " + std::to_string(publisher->erase(f.at(1), f.at(2))); }},
    {"state_consumer", plain([](auto &f) {
       consumer.reset();
       consumer = f.at(3) == "1" ? table->shared_consumer(f[1], tercet::earliest, {f[2]})
                                 : table->consumer(f[1], tercet::earliest, {f[2]});
     })},
    {"output_get",
     [](auto &f) {
       auto value = consumer->outputs().get(f.at(1), f.at(2));
       return value ? "ok " + encode(*value) : "none"s;
     }},
    {"output_put", plain([](auto &f) { consumer->outputs().put(f.at(1), f.at(2), f.at(3)); })},
    {"output_delete", plain([](auto &f) { consumer->outputs().erase(f.at(1), f.at(2)); })},
    {"run_batch", plain([](auto &f) { run_batch(f.at(1)); })},
    {"tx_new", plain([](auto &f) {
       transaction = {};
       if (!f.at(1).empty()) transaction.id(f[1]);
       if (f.size() > 2) transaction.input(f[2]);
     })},
    {"tx_require", plain([](auto &f) {
       if (f.at(3) == "absent") return transaction.require(f[1], f[2], std::nullopt);
       transaction.require(f[1], f[2], std::stoull(f[3]));
     })},
    {"tx_send", plain([](auto &f) { transaction.send(event(f)); })},
    {"tx_send_later", plain([](auto &f) {
       const auto due = tercet::due::after(timeout(f.at(1))).named(f.at(2));
       transaction.send_later(event(fields(f.begin() + 2, f.end())), due);
     })},
    {"tx_cancel", plain([](auto &f) { transaction.cancel(f.at(1), f.at(2)); })},
    {"tx_put", plain([](auto &f) {
       if (f.at(4) == "0") return transaction.put(f[1], f[2], f[3]);
       transaction.put_expiring(f[1], f[2], f[3], tercet::due::after(timeout(f[4])));
     })},
    {"tx_delete", plain([](auto &f) { transaction.erase(f.at(1), f.at(2)); })},
    {"tx_commit",
     [](auto &) {
       const tercet::committed committed = cluster->transactions().commit(transaction);
       return "ok " + std::to_string(committed.offset) + (committed.is_duplicate ? " 1" : " 0");
     }},
};

static std::string answer(const std::string &line) {
  const fields found = split(line);
  try {
    return commands.at(found[0])(found);
  } catch (const tercet::error &error) {
    return "error " + std::to_string(static_cast<int>(error.kind())) + ' ' + encode(error.what());
  }
}

/// The answer of a child that uses the clients of this process.
static std::string answer_of_child(const std::string &line) {
  int ends[2];
  if (pipe(ends) != 0) std::abort();
  const pid_t child = fork();
  if (child == 0) {
    const std::string text = answer(line);
    _exit(write(ends[1], text.data(), text.size()) == static_cast<ssize_t>(text.size()) ? 0 : 1);
  }
  close(ends[1]);
  std::string text;
  char part[4096];
  for (ssize_t size; (size = read(ends[0], part, sizeof part)) > 0;)
    text.append(part, static_cast<std::size_t>(size));
  close(ends[0]);
  int status = 0;
  if (waitpid(child, &status, 0) != child || status != 0) std::abort();
  return text;
}

int main() {
  std::cout << "ready" << std::endl;
  for (std::string line; std::getline(std::cin, line);) {
    const bool forks = line.substr(0, 5) == "fork ";
    std::cout << (forks ? answer_of_child(line.substr(5)) : answer(line)) << std::endl;
  }
  // Before the end of `main`, as in a program without global variables.
  publisher.reset();
  caller.reset();
  subscriber.reset();
  consumer.reset();
  table.reset();
  watcher.reset();
}
