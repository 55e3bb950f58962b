/* Commits a transaction. Unused fields of conditions and writes must be 0. */
#include <stdio.h>
#include <stdlib.h>
#include <tercet.h>

int main(void) {
  tercet_bytes accounts = tercet_text("accounts"), bob = tercet_text("bob");
  tercet_condition has_no_row = {.table = accounts, .key = bob, .offset = 0};
  tercet_write writes[] = {
      {.kind = TERCET_WRITE_SEND, .topic = tercet_text("accounts.opened"), .body = bob},
      {.kind = TERCET_WRITE_PUT, .topic = accounts, .key = bob, .body = tercet_text("100")},
  };
  tercet_cluster *cluster;
  tercet_transactions *transactions = NULL;
  tercet_committed committed;
  int result = tercet_cluster_new(getenv("TERCET_SERVERS"), &cluster);
  if (result == 0) result = tercet_transactions_open(cluster, &transactions);
  if (result == 0)
    result = tercet_transactions_commit(transactions, tercet_text("open-bob"), &has_no_row, 1, writes, 2, &committed);
  if (result == 0) puts(committed.is_duplicate ? "already stored" : "stored");
  if (result < 0) fprintf(stderr, "account: %s\n", tercet_error_text());
  tercet_transactions_free(transactions);
  tercet_cluster_free(cluster);
  return result < 0;
}
