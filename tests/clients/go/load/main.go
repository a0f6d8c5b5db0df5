// Command load runs one workload through Pulsar's Go client, franz-go, amqp091-go, go-amqp, go-nsq or nats.go and prints one line of JSON.
// A failed send, or a delivery that is missing, repeated or of the wrong size, fails the run.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/sirupsen/logrus"
)

type result struct {
	Topic     string `json:"topic"`
	Published int    `json:"published"`
	Delivered int    `json:"delivered"`
	// The rates count deliveries, or receipts if there are no consumers.
	PerSecond    float64 `json:"per_second"`
	MBPerSecond  float64 `json:"mb_per_second"`
	PerCPUSecond float64 `json:"per_cpu_second,omitempty"`
	SetupSeconds float64 `json:"setup_seconds"`
	usage
	*latencies
}

func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, "load: "+format+"\n", arguments...)
	os.Exit(1)
}

func check(err error, action string) {
	if err != nil {
		fail("cannot %s: %v", action, err)
	}
}

func connect(o *options) pulsar.Client {
	logger := logrus.New()
	logger.SetLevel(logrus.ErrorLevel)
	settings := pulsar.ClientOptions{URL: o.url, TLSTrustCertsFilePath: o.caFile, Logger: log.NewLoggerWithLogrus(logger)}
	settings.MaxConnectionsPerBroker = o.connections
	if o.tokenFile != "" {
		settings.Authentication = pulsar.NewAuthenticationTokenFromFile(o.tokenFile)
	}
	client, err := pulsar.NewClient(settings)
	check(err, "create the client")
	return client
}

func runPulsar(o *options) result {
	began := time.Now()
	client := connect(o)
	var sender *publisher
	if o.mode != "drain" {
		sender = newPublisher(client, o)
	}
	r := result{Topic: o.topic, SetupSeconds: time.Since(began).Seconds()}
	prepareHeap(o.heapMB)
	// Subscribing comes last, because the server starts to read a backlog at once.
	began = time.Now()
	subscriptions := subscribe(client, o)
	r.SetupSeconds += time.Since(began).Seconds()
	schedule := newSchedule(o)
	awaitStart(o)

	meter := startMeter(o.pids)
	for _, s := range subscriptions {
		s.start(o.size)
	}
	expected := o.messages
	if sender != nil {
		r.Published = schedule.run(sender)
		expected = r.Published
	}
	for _, s := range subscriptions {
		r.Delivered += s.await(expected)
	}
	r.usage = meter.stop()
	return r.withRates(o, schedule.samples)
}

// measure runs the workload of one publisher and an optional consumer, whose setup started at began.
func measure(o *options, began time.Time, publisher sender, consumer *subscription) result {
	r := result{Topic: o.topic, SetupSeconds: time.Since(began).Seconds()}
	prepareHeap(o.heapMB)
	schedule := newSchedule(o)
	awaitStart(o)

	meter := startMeter(o.pids)
	r.Published = schedule.run(publisher)
	if consumer != nil {
		r.Delivered = consumer.await(r.Published)
	}
	r.usage = meter.stop()
	return r.withRates(o, schedule.samples)
}

func awaitStart(o *options) {
	if o.wait {
		fmt.Println("ready")
		_, err := fmt.Scanln()
		check(err, "read the start signal")
	}
}

func (r result) withRates(o *options, samples []sample) result {
	count := float64(max(r.Published, r.Delivered))
	r.PerSecond = count / r.Seconds
	r.MBPerSecond = r.PerSecond * float64(o.size) / 1e6
	if r.ServerCPUSeconds > 0 {
		r.PerCPUSecond = count / r.ServerCPUSeconds
	}
	if o.rate > 0 {
		r.latencies = summarize(samples, o.slowest)
	}
	return r
}

func main() {
	o, run := parseOptions(), runPulsar
	if o.isKafka() {
		run = runKafka
	} else if o.isAMQP() {
		run = runAMQP
	} else if o.isNSQ() {
		run = runNSQ
	} else if o.isNATS() {
		run = runNATS
	} else if o.isFile() {
		run = runFloor
	}
	check(json.NewEncoder(os.Stdout).Encode(run(o)), "print the result")
}
