// The destructor of a global publisher delivers its events after `main`. If the publisher has none, the program says what it loses.
#include <iostream>
#include <optional>
#include <tercet.hpp>

static std::optional<tercet::publisher> publisher;

int main() {
  tercet::cluster cluster(std::getenv("TERCET_SERVERS"));
  publisher = cluster.publisher("global");
  std::cout << "ready" << std::endl;
  std::string line;
  std::getline(std::cin, line);
  if (line == "lost") {
    auto *leaked = new tercet::publisher(std::move(*publisher));
    leaked->send("t", line);
  } else {
    publisher->send("t", line);
  }
}
