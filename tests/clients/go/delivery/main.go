// Drives the official Go client for tests/e2e/pulsar/test_delivery.py, which describes the cases.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	plog "github.com/apache/pulsar-client-go/pulsar/log"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// pause reports that the client is ready and waits for a line on standard input.
func pause() {
	fmt.Println("ready")
	bufio.NewScanner(os.Stdin).Scan()
}

func receive(consumer pulsar.Consumer, count int) []pulsar.Message {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	var messages []pulsar.Message
	for range count {
		messages = append(messages, must(consumer.Receive(ctx)))
	}
	return messages
}

func batches(client pulsar.Client, topic string) {
	subscribe := func() pulsar.Consumer {
		return must(client.Subscribe(pulsar.ConsumerOptions{
			Topic: topic, SubscriptionName: "s", Type: pulsar.Shared, ReceiverQueueSize: 10,
			EnableBatchIndexAcknowledgment: true, AckWithResponse: true, NackRedeliveryDelay: 100 * time.Millisecond,
		}))
	}
	producer := must(client.CreateProducer(pulsar.ProducerOptions{Topic: topic, BatchingMaxPublishDelay: time.Hour}))
	publish := func() {
		for n := range 10 {
			message := &pulsar.ProducerMessage{Payload: []byte{byte(n)}}
			producer.SendAsync(context.Background(), message, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { check(err) })
		}
		check(producer.FlushWithCtx(context.Background()))
	}
	consumer := subscribe()
	for range 3 {
		publish()
	}
	var first []pulsar.Message
	for _, message := range receive(consumer, 30) {
		if message.Payload()[0] == 0 {
			first = append(first, message)
		} else {
			check(consumer.Ack(message))
		}
	}
	for _, message := range first {
		consumer.Nack(message)
	}
	receive(consumer, 3)
	consumer.Close()
	consumer = subscribe()
	for _, message := range receive(consumer, 3) {
		check(consumer.Ack(message))
	}
	publish()
	for _, message := range receive(consumer, 10) {
		check(consumer.Ack(message))
	}
	pause()
}

func oversized(client pulsar.Client, topic string) {
	producer := must(client.CreateProducer(pulsar.ProducerOptions{Topic: topic, DisableBatching: true, SendTimeout: -1}))
	pause()
	if _, err := producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: make([]byte, 1<<20)}); err == nil {
		panic("the oversized message was accepted")
	}
	must(producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: []byte("small")}))
}

func refused(client pulsar.Client, topic string) {
	producer := must(client.CreateProducer(pulsar.ProducerOptions{Topic: topic}))
	pause()
	if _, err := producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: make([]byte, 2000)}); err == nil {
		panic("the forbidden message was accepted")
	}
	must(producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: []byte("small")}))
}

func main() {
	client := must(pulsar.NewClient(pulsar.ClientOptions{URL: os.Args[2], Logger: plog.DefaultNopLogger()}))
	defer client.Close()
	map[string]func(pulsar.Client, string){"batches": batches, "oversized": oversized, "refused": refused}[os.Args[1]](client, os.Args[3])
}
