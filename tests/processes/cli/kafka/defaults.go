// sarama with its defaults: defaults.go GATEWAY publish VALUE..., or GATEWAY earliest|latest COUNT.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"

	"github.com/Shopify/sarama"
)

// The number of records that it reads.
type reader int

func (reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (count reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for ; count > 0; count-- {
		record := <-claim.Messages()
		fmt.Println(string(record.Value))
		session.MarkMessage(record, "")
	}
	return nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	gateways, config := os.Args[1:2], sarama.NewConfig()
	config.Version, config.Producer.Return.Successes = sarama.V2_1_0_0, true
	if os.Args[2] == "publish" {
		producer, err := sarama.NewSyncProducer(gateways, config)
		check(err)
		for _, value := range os.Args[3:] {
			_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: "new", Value: sarama.StringEncoder(value)})
			check(err)
		}
		return
	}
	if os.Args[2] == "earliest" {
		config.Consumer.Offsets.Initial = sarama.OffsetOldest
	}
	count, err := strconv.Atoi(os.Args[3])
	check(err)
	group, err := sarama.NewConsumerGroup(gateways, "readers", config)
	check(err)
	check(group.Consume(context.Background(), []string{"new"}, reader(count)))
	check(group.Close())
}
