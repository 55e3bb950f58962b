// One thread serves a subscriber, a consumer and a publisher with epoll.
#include <cstdlib>
#include <iostream>
#include <sys/epoll.h>
#include <tercet.hpp>

int main() {
  using namespace std::chrono_literals;
  tercet::cluster cluster{std::getenv("TERCET_SERVERS")};
  auto rates = cluster.subscribe(tercet::latest, "rates.*");
  auto orders = cluster.consumer("gateway", tercet::earliest, "orders");
  auto publisher = cluster.anonymous_publisher();

  int epoll = epoll_create1(EPOLL_CLOEXEC);
  for (int fd : {rates.fd(), orders.fd(), publisher.fd()}) {
    epoll_event readable{EPOLLIN, {}};
    epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &readable);
  }
  for (;;) {
    bool is_ready = rates.arm();
    is_ready |= orders.arm();
    is_ready |= publisher.arm();
    epoll_event events[3];
    epoll_wait(epoll, events, 3, is_ready ? 0 : -1);

    // With a timeout of 0, no call waits. The limits let each client have its turn.
    for (int n = 0; n < 100; n++) {
      auto rate = rates.next(0ms);
      if (!rate) break;
      publisher.send("seen", rate->body);
    }
    for (int n = 0; n < 100; n++) {
      bool has_begun = orders.run_once(0ms, [](const tercet::stored_event &order, tercet::outputs &outputs) {
        outputs.send("receipts", order.body);
      });
      if (!has_begun) break;
    }
    for (const tercet::ack &ack : publisher.poll(0ms))
      std::cout << "event " << ack.sequence << " is durable" << std::endl;
  }
}
