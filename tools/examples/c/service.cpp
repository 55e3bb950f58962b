// A consumer that continues after an outage of the cluster.
#include <csignal>
#include <cstdlib>
#include <iostream>
#include <optional>
#include <string>
#include <tercet.hpp>

static tercet::consumer *running;

static void raise_alarm(const tercet::stored_event &rate, tercet::outputs &outputs) {
  if (std::stod(std::string{rate.body}) > 1.08) outputs.send("alarms", rate.body);
}

int main() {
  tercet::cluster cluster{std::getenv("TERCET_SERVERS")};
  std::optional<tercet::consumer> rates;
  bool has_failed = false;
  for (bool is_running = true; is_running;) {
    try {
      if (!rates) {
        rates = cluster.consumer("alarms", tercet::earliest, "rates.*");
        running = &*rates;
        std::signal(SIGTERM, [](int) { running->wake(); });
      }
      rates->run(raise_alarm);
      is_running = false;
    } catch (const tercet::error &error) {
      std::cerr << "alarms: " << error.what() << std::endl;
      has_failed = !error.is_temporary();
      is_running = !has_failed;
    }
  }
  std::signal(SIGTERM, SIG_DFL);
  return has_failed;
}
