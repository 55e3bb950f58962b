// A shared consumer that keeps its state in a table.
#include <cstdlib>
#include <tercet.hpp>

int main() {
  tercet::cluster cluster{std::getenv("TERCET_SERVERS")};
  auto orders = cluster.table("positions").shared_consumer("risk", tercet::earliest, {"orders"});
  orders.run([](const tercet::stored_event &order, tercet::outputs &outputs) {
    long position = std::stol(outputs.get("positions", order.key).value_or("0"));
    position += std::stol(std::string(order.body));
    if (std::labs(position) > 1000) return;
    outputs.put("positions", order.key, std::to_string(position));  // written together with the fill
    outputs.send("fills", order.body);
  });
}
