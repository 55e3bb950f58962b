/* Reads a row. The row is valid only until the next call with the same table. */
#include <stdio.h>
#include <stdlib.h>
#include <tercet.h>

int main(void) {
  tercet_cluster *cluster;
  tercet_table *prices = NULL;
  const tercet_row *row;
  int result = tercet_cluster_new(getenv("TERCET_SERVERS"), &cluster);
  if (result == 0) result = tercet_table_open(cluster, "prices", &prices);
  if (result == 0) result = tercet_table_get(prices, tercet_text("EURUSD"), 0, &row);
  if (result == 1) printf("%.*s\n", (int)row->value.size, (const char *)row->value.data);
  if (result < 0) fprintf(stderr, "price: %s\n", tercet_error_text());
  tercet_table_free(prices);
  tercet_cluster_free(cluster);
  return result != 1;
}
