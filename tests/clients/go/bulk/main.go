// Command bulk publishes one message to each of very many topics, for the benchmarks of take-over and topic creation.
//
// Each line on standard input lists topics as TENANT/NAMESPACE/NAME. Once all have a receipt, the program prints one line
// of JSON. Its producers stay connected until standard input is closed. With an HTTP URL, it creates the topics over REST
// instead, on a broker that must own them. With -drain, it consumes them.
//
// It has one connection per broker and no state per topic, so it leaves the CPU to the servers. It retries at a fixed
// interval, so a measured time does not depend on a client's exponential backoff.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

type result struct {
	Seconds    float64 `json:"seconds"`
	CPUSeconds float64 `json:"cpu_seconds"`
	// Retries counts the failed attempts by their cause.
	Retries map[string]int `json:"retries"`
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// forEach starts the topics in order, and returns when all are done.
func forEach(topics []string, concurrency int, action func(topic string)) {
	var started atomic.Int64
	var workers sync.WaitGroup
	for range min(concurrency, len(topics)) {
		workers.Go(func() {
			for number := int(started.Add(1)); number <= len(topics); number = int(started.Add(1)) {
				action(topics[number-1])
			}
		})
	}
	workers.Wait()
}

func createOverREST(transport *http.Transport, url, topic string) {
	request, err := http.NewRequest(http.MethodPut, url+"/admin/v2/persistent/"+topic, nil)
	check(err)
	response, err := transport.RoundTrip(request)
	check(err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusNoContent {
		body, _ := io.ReadAll(response.Body)
		log.Fatalf("cannot create %s: %s %s", topic, response.Status, body)
	}
}

func main() {
	c := &client{connections: map[string]*connection{}}
	flag.StringVar(&c.serviceURL, "url", "", "service URL, or the HTTP URL of a broker")
	flag.BoolVar(&c.closeProducers, "close", false, "close each producer after its receipt")
	flag.StringVar(&c.subscription, "subscription", "", "a subscription to create with each producer, or to drain")
	backlog := flag.Int("drain", 0, "consume this many messages of the load program from each topic, instead of publishing")
	concurrency := flag.Int("concurrency", 64, "topics in progress at a time")
	flag.Parse()
	action := c.publish
	switch {
	case *concurrency < 1:
		log.Fatal("-concurrency must be at least 1")
	case strings.HasPrefix(c.serviceURL, "http://"):
		transport := &http.Transport{MaxIdleConnsPerHost: *concurrency}
		action = func(topic string) { createOverREST(transport, c.serviceURL, topic) }
	case !strings.HasPrefix(c.serviceURL, pulsarScheme):
		log.Fatalf("-url must start with %s or http://", pulsarScheme)
	case *backlog > 0:
		action = func(topic string) { drainTopic(c.serviceURL, topic, c.subscription, *backlog) }
	}
	fmt.Println("ready")
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<30)
	for lines.Scan() {
		c.retries = map[string]int{}
		began, cpu := time.Now(), cpuTime()
		forEach(strings.Fields(lines.Text()), *concurrency, action)
		check(json.NewEncoder(os.Stdout).Encode(result{time.Since(began).Seconds(), (cpuTime() - cpu).Seconds(), c.retries}))
	}
	check(lines.Err())
}
