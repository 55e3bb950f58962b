// The order book of docs/ORDER_BOOK.md, as a service in its own process. It has the same results and the same saved
// state as book.rs, so one cluster can run both.
//
//     tercet dev --service book -- ./book
#include <algorithm>
#include <charconv>
#include <cstdint>
#include <iostream>
#include <map>
#include <optional>
#include <set>
#include <sstream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <tercet.hpp>

namespace {

using std::to_string;

// One event can fill or cancel all orders. With this limit, its outputs stay below 64 MiB.
constexpr std::size_t orders_max = 100'000;
constexpr const char *usage = "expected: buy|sell QUANTITY at PRICE, or cancel ORDER";

std::vector<std::string_view> split_words(std::string_view text) {
  constexpr std::string_view spaces = " \t\n\f\r";
  std::vector<std::string_view> words;
  for (auto at = text.find_first_not_of(spaces); at != text.npos; at = text.find_first_not_of(spaces, at)) {
    words.push_back(text.substr(at, text.find_first_of(spaces, at) - at));
    at += words.back().size();
  }
  return words;
}

template <class Number> Number parse_number(std::string_view word) {
  Number number{};
  const char *const end = word.data() + word.size();
  const auto parsed = std::from_chars(word.data(), end, number);
  if (parsed.ec != std::errc() || parsed.ptr != end) throw tercet::rejection(usage);
  return number;
}

// FNV-1a, which has the same values in each build and language.
std::uint64_t hash_line(std::string_view line) {
  std::uint64_t hash = 0xcbf29ce484222325;
  for (const char byte : line)
    hash = (hash ^ static_cast<unsigned char>(byte)) * 0x100000001b3;
  return hash;
}

// The rank of a price, and the number of an order: the best price comes first, and then the oldest order.
using place = std::pair<std::int64_t, std::uint64_t>;

// Its number is the offset of its request.
struct order {
  std::string gateway;
  bool buys;
  std::uint32_t open, price;

  // The words are those of `buy 5 at 101`.
  static order parse(std::string_view gateway, const std::string_view *words) {
    return {std::string(gateway), words[0] == "buy", parse_number<std::uint32_t>(words[1]),
            parse_number<std::uint32_t>(words[3])};
  }
  place place_of(std::uint64_t number) const { return {buys ? -std::int64_t{price} : std::int64_t{price}, number}; }
  bool accepts(std::uint32_t other) const { return buys ? other <= price : other >= price; }
  std::string describe(std::uint64_t number) const {
    return "order " + to_string(number) + " of " + gateway + (buys ? ": buy " : ": sell ") + to_string(open) + " at " +
           to_string(price) + "\n";
  }
};

// Matches the orders for one symbol by price, and then by time.
class book : public tercet::service {
public:
  void apply(const tercet::stored_event &event, tercet::service_outputs &outputs) override {
    if (event.topic == "orders") return outputs.reply(handle_request(event, outputs));
    // The saved state has one word for each name.
    const auto is_graphic = [](char byte) { return byte > ' ' && byte <= '~'; };
    if (event.topic != "sessions" || !std::all_of(event.key.begin(), event.key.end(), is_graphic)) return;
    if (event.change() == tercet::change_kind::put) sessions_.emplace(event.key);
    if (event.change() == tercet::change_kind::erase) end_session(std::string(event.key), outputs);
  }

  // The ten best orders of each side.
  std::string query(std::string_view /*request*/) const override {
    std::string best;
    for (const auto *queue : {&bids_, &asks_}) {
      int count = 0;
      for (auto it = queue->begin(); it != queue->end() && count < 10; ++it, ++count)
        best += orders_.at(it->second).describe(it->second);
    }
    return best;
  }

  // A sum doesn't depend on the order of the lines, which book.rs saves in any order.
  std::optional<std::uint64_t> hash() const override {
    std::uint64_t sum = 0;
    for_each_line([&](const std::string &line) { sum += hash_line(line); });
    return sum;
  }

  std::string save() const override {
    std::string state;
    for_each_line([&](const std::string &line) { state += line; });
    return state;
  }

  void load(std::string_view state) override {
    std::istringstream lines{std::string(state)};
    for (std::string line; std::getline(lines, line);) {
      const auto words = split_words(line);
      if (words.size() == 2 && words[0] == "session")
        sessions_.emplace(words[1]);
      else if (words.size() == 8 && words[0] == "order")
        insert(parse_number<std::uint64_t>(words[1]), order::parse(words[3].substr(0, words[3].size() - 1), &words[4]));
      else
        throw tercet::rejection("this is not the state of a book");
    }
  }

private:
  // Returns the reply.
  std::string handle_request(const tercet::stored_event &event, tercet::service_outputs &outputs) {
    const std::string gateway(event.producer);
    if (sessions_.count(gateway) == 0)
      throw tercet::rejection("'" + gateway + "' has no session; take its lock in the table 'sessions'");
    const auto words = split_words(event.body);
    if (words.size() == 4 && (words[0] == "buy" || words[0] == "sell") && words[2] == "at")
      return match_order(event.offset, order::parse(gateway, words.data()), outputs);
    if (words.size() != 2 || words[0] != "cancel") throw tercet::rejection(usage);
    const auto number = parse_number<std::uint64_t>(words[1]);
    const auto found = orders_.find(number);
    if (found == orders_.end() || found->second.gateway != gateway)
      throw tercet::rejection("'" + gateway + "' has no open order " + to_string(number));
    cancel(number, outputs);
    return "order " + to_string(number) + ": cancelled";
  }

  // Publishes a fill for each order that it trades with, and leaves the rest in the book.
  std::string match_order(std::uint64_t number, order taker, tercet::service_outputs &outputs) {
    // All checks come first, because a rejection does not undo changes.
    if (taker.open == 0) throw tercet::rejection("the quantity must be at least 1");
    if (orders_.size() >= orders_max && !find_maker(taker)) throw tercet::rejection("the book is full");
    const auto quantity = taker.open;
    for (auto found = find_maker(taker); found && taker.open > 0; found = find_maker(taker)) {
      order &maker = orders_.at(*found);
      const auto traded = std::min(taker.open, maker.open);
      taker.open -= traded;
      maker.open -= traded;
      outputs.send("fills", "orders " + to_string(number) + " and " + to_string(*found) + ": " + to_string(traded) +
                                " at " + to_string(maker.price));
      if (maker.open == 0) remove(*found);
    }
    const auto open = taker.open;
    if (open > 0) insert(number, std::move(taker));
    return "order " + to_string(number) + ": filled " + to_string(quantity - open) + ", open " + to_string(open);
  }

  // The best order of the other side, if its price is good enough.
  std::optional<std::uint64_t> find_maker(const order &taker) const {
    const auto &queue = taker.buys ? asks_ : bids_;
    if (queue.empty() || !taker.accepts(orders_.at(queue.begin()->second).price)) return std::nullopt;
    return queue.begin()->second;
  }

  void insert(std::uint64_t number, order added) {
    (added.buys ? bids_ : asks_).insert(added.place_of(number));
    orders_.emplace(number, std::move(added));
  }

  void remove(std::uint64_t number) {
    const order &removed = orders_.at(number);
    (removed.buys ? bids_ : asks_).erase(removed.place_of(number));
    orders_.erase(number);
  }

  void cancel(std::uint64_t number, tercet::service_outputs &outputs) {
    remove(number);
    outputs.send("cancels", "order " + to_string(number));
  }

  void end_session(const std::string &gateway, tercet::service_outputs &outputs) {
    sessions_.erase(gateway);
    std::vector<std::uint64_t> own;
    for (const auto *queue : {&bids_, &asks_})
      for (const auto &[rank, number] : *queue)
        if (orders_.at(number).gateway == gateway) own.push_back(number);
    for (const auto number : own)
      cancel(number, outputs);
  }

  // The whole state. The queues follow from the orders.
  template <class Use> void for_each_line(Use use) const {
    for (const auto &gateway : sessions_)
      use("session " + gateway + "\n");
    for (const auto &[number, found] : orders_)
      use(found.describe(number));
  }

  std::set<std::string> sessions_;
  std::map<std::uint64_t, order> orders_;
  std::set<place> bids_, asks_;
};

} // namespace

int main() try {
  book machine;
  tercet::serve(machine);
} catch (const std::exception &error) {
  std::cerr << "book: " << error.what() << "\n";
  return 1;
}
