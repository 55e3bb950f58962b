/* Calls the service `ledger`. The reply is valid only until the next call with the same caller. */
#include <stdio.h>
#include <stdlib.h>
#include <tercet.h>

int main(void) {
  tercet_cluster *cluster = NULL;
  tercet_publisher *publisher = NULL;
  tercet_caller *caller = NULL;
  const tercet_reply *reply = NULL;
  int failed = tercet_cluster_new(getenv("TERCET_SERVERS"), &cluster) < 0 ||
               tercet_publisher_open(cluster, "teller", &publisher) < 0 ||
               tercet_publisher_into_caller(publisher, "ledger", &caller) < 0 ||
               tercet_caller_call(caller, tercet_text("transfers"), tercet_text("carol dave 7"), NULL, &reply) < 0;
  if (failed)
    fprintf(stderr, "%s\n", tercet_error_text());
  else
    printf("%.*s\n", (int)reply->body.size, (const char *)reply->body.data);
  tercet_caller_free(caller);
  tercet_cluster_free(cluster);
  return failed;
}
