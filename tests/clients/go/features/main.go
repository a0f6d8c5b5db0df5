// Generates the load of tests/benchmarks/features.py with the official client. Results are printed as JSON lines.
//
//	features [flags] keys       publishes distinct keys, then overwrites or deletes some of them
//	features [flags] compacted  checks the compacted view of those keys
//	features [flags] plain      publishes one message per entry
//	features [flags] delayed    publishes delayed messages, and then follows commands on standard input
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"log"
	"os"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	plog "github.com/apache/pulsar-client-go/pulsar/log"
)

const payloadSize = 100

var (
	url   = flag.String("url", "", "service URL")
	topic = flag.String("topic", "", "topic")
	count = flag.Int("count", 0, "number of keys or messages")
	batch = flag.Uint("batch", 1, "messages per batch of keys")
	rate  = flag.Float64("rate", 3000, "delayed messages that fall due per second")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func report(result map[string]any) { check(json.NewEncoder(os.Stdout).Encode(result)) }

func connect() pulsar.Client {
	client, err := pulsar.NewClient(pulsar.ClientOptions{URL: *url, Logger: plog.DefaultNopLogger()})
	check(err)
	return client
}

// payload returns a message body that starts with the number.
func payload(number int) []byte {
	body := make([]byte, payloadSize)
	binary.BigEndian.PutUint64(body, uint64(number))
	return body
}

func number(body []byte) int { return int(binary.BigEndian.Uint64(body)) }

// publish sends the messages that `message` returns for 0 to total-1, and waits for their receipts.
func publish(batchSize uint, total int, message func(int) *pulsar.ProducerMessage) {
	client := connect()
	defer client.Close()
	producer, err := client.CreateProducer(pulsar.ProducerOptions{
		Topic: *topic, DisableBatching: batchSize == 1, BatchingMaxMessages: batchSize,
		MaxPendingMessages: 10_000, SendTimeout: 2 * time.Minute,
	})
	check(err)
	var pending sync.WaitGroup
	pending.Add(total)
	for i := range total {
		producer.SendAsync(context.Background(), message(i), func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			check(err)
			pending.Done()
		})
	}
	pending.Wait()
}

func main() {
	flag.Parse()
	switch flag.Arg(0) {
	case "keys":
		publishKeys()
	case "compacted":
		checkCompacted()
	case "plain":
		publish(1, *count, func(i int) *pulsar.ProducerMessage { return &pulsar.ProducerMessage{Payload: payload(i)} })
	case "delayed":
		runDelayed()
	default:
		log.Fatalf("unknown mode %q", flag.Arg(0))
	}
}
