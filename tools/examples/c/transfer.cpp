// Publishes an event with an id, and queries the service `ledger`. A second run stores nothing.
#include <cstdlib>
#include <iostream>
#include <tercet.hpp>

int main() {
  tercet::cluster cluster{std::getenv("TERCET_SERVERS")};
  auto publisher = cluster.publisher("bank");
  auto ack = publisher.publish(tercet::event("transfers", "alice bob 20").id("bank/alice/8e03"));
  if (ack.is_duplicate) std::cout << "already stored\n";
  std::cout << cluster.query("ledger", "bob", ack.offset) << '\n';  // includes this transfer
  std::cout << cluster.query("ledger", "alice") << '\n';            // includes all acknowledged events
}
