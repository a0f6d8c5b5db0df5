// Publishes to many topics at a fixed rate with the official client, for tests/benchmarks/elastic.py.
//
// It prints "ready" once all producers exist. Each line on standard input then ends a measurement: the program waits
// until every topic has acknowledged a later message, prints one JSON object per topic in an array, and starts the next
// measurement. It exits when standard input is closed, or when a send fails.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	plog "github.com/apache/pulsar-client-go/pulsar/log"
)

type measurement struct {
	// Gap is the longest time between two receipts, in seconds.
	Gap float64 `json:"gap"`
	// NewLedgers counts changes of the ledger id in receipts. A planned move opens a new ledger; a take-over need not.
	NewLedgers int `json:"new_ledgers"`
}

type topic struct {
	mutex sync.Mutex
	// lastSent is when the last acknowledged message was sent.
	lastSent time.Time
	current  measurement
}

// cappedBackoff is the client's default backoff with a lower maximum.
type cappedBackoff struct {
	backoff.Policy
	limit time.Duration
}

func (b cappedBackoff) Next() time.Duration { return min(b.Policy.Next(), b.limit) }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// publish sends one message per interval, with at most one in flight.
func (t *topic) publish(producer pulsar.Producer, interval time.Duration) {
	payload := make([]byte, 100)
	ticker := time.NewTicker(interval)
	var lastReceipt time.Time
	var ledger int64
	for sent := time.Now(); ; sent = <-ticker.C {
		id, err := producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: payload})
		check(err)
		now := time.Now()
		t.mutex.Lock()
		if !lastReceipt.IsZero() {
			t.current.Gap = max(t.current.Gap, now.Sub(lastReceipt).Seconds())
			if id.LedgerID() != ledger {
				t.current.NewLedgers++
			}
		}
		t.lastSent = sent
		t.mutex.Unlock()
		lastReceipt, ledger = now, id.LedgerID()
	}
}

// take waits for the receipt of a message sent after `since`, and returns and resets the measurement.
func (t *topic) take(since time.Time) measurement {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for t.lastSent.Before(since) {
		t.mutex.Unlock()
		time.Sleep(20 * time.Millisecond)
		t.mutex.Lock()
	}
	taken := t.current
	t.current = measurement{}
	return taken
}

func main() {
	url := flag.String("url", "", "service URL")
	interval := flag.Duration("interval", 100*time.Millisecond, "time between two messages of a topic")
	keepAlive := flag.Duration("keep-alive", 0, "keep-alive interval; 0 for the client's default")
	maxBackoff := flag.Duration("max-backoff", 0, "longest wait between reconnects; 0 for the client's default")
	flag.Parse()
	client, err := pulsar.NewClient(pulsar.ClientOptions{
		URL: *url, KeepAliveInterval: *keepAlive, Logger: plog.DefaultNopLogger(),
	})
	check(err)
	topics := make([]topic, flag.NArg())
	producers := make([]pulsar.Producer, flag.NArg())
	for i, name := range flag.Args() {
		options := pulsar.ProducerOptions{Topic: name, DisableBatching: true, SendTimeout: -1}
		if *maxBackoff > 0 {
			options.BackOffPolicyFunc = func() backoff.Policy { return cappedBackoff{backoff.NewDefaultBackoff(), *maxBackoff} }
		}
		producers[i], err = client.CreateProducer(options)
		check(err)
	}
	for i, producer := range producers {
		// Spread the topics over the interval, so that they do not publish in bursts.
		offset := *interval * time.Duration(i) / time.Duration(len(producers))
		time.AfterFunc(offset, func() { topics[i].publish(producer, *interval) })
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		now := time.Now()
		measurements := make([]measurement, len(topics))
		for i := range topics {
			measurements[i] = topics[i].take(now)
		}
		check(json.NewEncoder(os.Stdout).Encode(measurements))
	}
}
