package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// The log has one message for each key, followed by one update for every tenth key. Every tenth update is a tombstone.
// A payload holds the position of its message in the log.
const stride = 10

func updates() int { return *count / stride }

func keyAt(position int) string {
	if position >= *count {
		position = (position - *count) * stride
	}
	return fmt.Sprintf("key-%020d", position)
}

func isTombstone(position int) bool { return position >= *count && (position-*count)%stride == 0 }

func survives(position int) bool {
	replaced := position < updates()*stride && position%stride == 0
	return !replaced && !isTombstone(position)
}

func publishKeys() {
	publish(*batch, *count+updates(), func(position int) *pulsar.ProducerMessage {
		message := &pulsar.ProducerMessage{Key: keyAt(position), Payload: []byte{}}
		if !isTombstone(position) {
			message.Payload = payload(position)
		}
		return message
	})
}

// checkCompacted fails unless the compacted view holds exactly the surviving messages, in order.
func checkCompacted() {
	reader, err := connect().CreateReader(pulsar.ReaderOptions{
		Topic: *topic, StartMessageID: pulsar.EarliestMessageID(), ReadCompacted: true, ReceiverQueueSize: 10_000,
	})
	check(err)
	// The client delivers the compacted-out members of a batch as messages without a key.
	next := func() pulsar.Message {
		for reader.HasNext() {
			waiting, cancel := context.WithTimeout(context.Background(), time.Minute)
			message, err := reader.Next(waiting)
			cancel()
			check(err)
			if message.Key() != "" {
				return message
			}
		}
		return nil
	}
	kept := 0
	for position := range *count + updates() {
		if !survives(position) {
			continue
		}
		message := next()
		if message == nil {
			log.Fatalf("the compacted view ends before message %d", position)
		}
		if body := message.Payload(); message.Key() != keyAt(position) || len(body) != payloadSize || number(body) != position {
			log.Fatalf("expected message %d with %s, got %s", position, keyAt(position), message.Key())
		}
		kept++
	}
	if message := next(); message != nil {
		log.Fatalf("the compacted view has an extra message with %s", message.Key())
	}
	report(map[string]any{"kept": kept})
}
