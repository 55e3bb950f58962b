// Calls the service `ledger`, which replies with the sender's new balance.
#include <cstdlib>
#include <iostream>
#include <tercet.hpp>

int main() {
  tercet::cluster cluster{std::getenv("TERCET_SERVERS")};
  auto caller = cluster.publisher("teller").into_caller("ledger");
  std::cout << caller.call("transfers", "carol dave 20").body << '\n';
  caller.send("transfers", "carol dave 1");  // doesn't wait for the reply
  caller.send("transfers", "carol dave 2");
  while (caller.in_flight() > 0)
    if (auto reply = caller.poll(tercet::forever)) std::cout << reply->body << '\n';  // in the order of the calls
}
