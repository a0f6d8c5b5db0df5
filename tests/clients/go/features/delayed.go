package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// grace is how long a measurement waits for its last messages.
const grace = 10 * time.Second

// schedule holds the delivery time and the first arrival of each message, in Unix milliseconds.
type schedule struct {
	due, arrived []atomic.Int64
}

// consume acknowledges messages until the returned function is called. It passes each first arrival to `notify`.
func (s *schedule) consume(notify func(index int)) (stop func()) {
	client := connect()
	consumer, err := client.Subscribe(pulsar.ConsumerOptions{Topic: *topic, SubscriptionName: "sub", Type: pulsar.Shared})
	check(err)
	running, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			message, err := consumer.Receive(running)
			if err != nil {
				return
			}
			index := number(message.Payload())
			if s.arrived[index].CompareAndSwap(0, time.Now().UnixMilli()) {
				notify(index)
			}
			check(consumer.Ack(message))
		}
	}()
	return func() {
		cancel()
		<-done
		consumer.Close()
		client.Close()
	}
}

// measure reports the lateness of the messages that fall due in the next seconds. A missing message counts until the end.
func (s *schedule) measure(seconds int) {
	from := time.Now().UnixMilli()
	until := from + int64(seconds)*1000
	var window []int
	for i := range s.due {
		if due := s.due[i].Load(); from <= due && due < until {
			window = append(window, i)
		}
	}
	if len(window) == 0 {
		log.Fatal("no message falls due during the measurement; lower the rate")
	}
	time.Sleep(time.Until(time.UnixMilli(until)))
	deadline := time.Now().Add(grace)
	missing, lateness := 0, make([]int64, len(window))
	for n, i := range window {
		for s.arrived[i].Load() == 0 && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
		}
		arrived := s.arrived[i].Load()
		if arrived == 0 {
			missing++
			arrived = time.Now().UnixMilli()
		}
		lateness[n] = arrived - s.due[i].Load()
	}
	slices.Sort(lateness)
	last := len(lateness) - 1
	report(map[string]any{
		"messages": len(window), "missing": missing,
		"min_ms": lateness[0], "p50_ms": lateness[last/2], "p99_ms": lateness[last*99/100], "max_ms": lateness[last],
	})
}

// runDelayed publishes while a consumer is connected. A last message without a delay shows when the broker has passed all
// others. It then answers these commands:
//
//	measure SECONDS  reports the lateness
//	disconnect       closes the consumer
//	reconnect        subscribes again, and reports when the first message arrives that fell due since the disconnect
func runDelayed() {
	s := schedule{make([]atomic.Int64, *count+1), make([]atomic.Int64, *count+1)}
	passed := make(chan struct{})
	stop := s.consume(func(index int) {
		if index == *count {
			close(passed)
		}
	})
	spread := time.Duration(float64(*count) / *rate * float64(time.Second))
	publish(1, *count+1, func(i int) *pulsar.ProducerMessage {
		message := &pulsar.ProducerMessage{Payload: payload(i)}
		if i < *count {
			message.DeliverAt = time.Now().Add(time.Second + rand.N(spread))
			s.due[i].Store(message.DeliverAt.UnixMilli())
		}
		return message
	})
	<-passed
	report(map[string]any{})
	var disconnected int64
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch line := lines.Text(); line {
		case "disconnect":
			stop()
			disconnected = time.Now().UnixMilli()
			report(map[string]any{})
		case "reconnect":
			first := make(chan int64, 1)
			stop = s.consume(func(index int) {
				if s.due[index].Load() > disconnected {
					select {
					case first <- s.arrived[index].Load():
					default:
					}
				}
			})
			report(map[string]any{"arrived_ms": <-first})
		default:
			var seconds int
			_, err := fmt.Sscanf(line, "measure %d", &seconds)
			check(err)
			s.measure(seconds)
		}
	}
}
