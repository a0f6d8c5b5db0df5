package main

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const help = `Runs one workload through Pulsar's Go client, franz-go, amqp091-go, go-amqp, go-nsq or nats.go and prints one line of JSON.

  load -batch -pids 123                           1 KiB batched, as fast as possible
  load -size 100                                  100 B unbatched, as fast as possible
  load -rate 1000 -topics 1000 -slowest 10        publish latency
  load -batch -subscriptions 100 -messages 20000  fan-out
  load -subscriptions 1 -consumers 4 -keys 1000   Key_Shared
  load -mode fill -topic t -batch -messages 1000  build a backlog
  load -mode drain -topic t -messages 1000        consume it
  load -url kafka://127.0.0.1:9092 -topics 100    Kafka protocol: one topic with 100 partitions
  load -url amqp://127.0.0.1:5672                 AMQP: a quorum queue, deleted at the end unless -mode is fill
  load -url amqp://127.0.0.1:5672 -priorities 10  AMQP: a classic queue, and messages with each priority in turn
  load -url nsq://127.0.0.1:4150 -batch           NSQ: MPUB commands of 100 messages
  load -url nats://127.0.0.1:4222                 NATS: a stream of JetStream, deleted at the end
  load -url file:///var/tmp -rate 1000            no server: synced writes to a file in this directory

Rates count deliveries, or receipts if there are no consumers. Rates and CPU times exclude the
creation of producers and consumers. Latency is counted from the intended send time.

`

type options struct {
	url, mode, topic, caFile, tokenFile                                     string
	size, messages, topics, subscriptions, consumers, keys, slowest, heapMB int
	priorities, connections                                                 int
	seconds, rate                                                           float64
	amqp1, batch, share, wait                                               bool
	pids                                                                    []int
}

func parseOptions() *options {
	o := &options{}
	flag.StringVar(&o.url, "url", "pulsar://127.0.0.1:6650", "service URL")
	flag.StringVar(&o.caFile, "ca-file", "", "CA certificates for a pulsar+ssl URL")
	flag.StringVar(&o.tokenFile, "token-file", "", "file with the token for a Pulsar URL")
	flag.StringVar(&o.mode, "mode", "publish", "publish, fill (publish to subscriptions without consumers) or drain (only consume)")
	flag.StringVar(&o.topic, "topic", "", "topic name, or the prefix of several (default: a new name)")
	flag.IntVar(&o.size, "size", 1024, "payload size in bytes, at least 8")
	flag.Float64Var(&o.seconds, "seconds", 0, "stop publishing after this time (default 8 without -messages)")
	flag.IntVar(&o.messages, "messages", 0, "stop publishing after this many messages; for drain, the size of the backlog")
	flag.Float64Var(&o.rate, "rate", 0, "messages per second over all topics; also reports latency (default: as fast as possible)")
	flag.BoolVar(&o.batch, "batch", false, "batch up to 1 ms, 1000 messages or 128 KiB; the window is 10000 messages instead of 1000")
	flag.IntVar(&o.topics, "topics", 1, "topics to publish to in turn")
	flag.IntVar(&o.connections, "connections", 1, "connections to each Pulsar broker")
	flag.IntVar(&o.subscriptions, "subscriptions", 0, "subscriptions of the topic (default 1 for fill and drain)")
	flag.IntVar(&o.consumers, "consumers", 1, "consumers per subscription")
	flag.IntVar(&o.keys, "keys", 0, "distinct message keys; makes the subscriptions Key_Shared instead of Shared")
	flag.IntVar(&o.priorities, "priorities", 0, "use a classic AMQP queue with this many priorities; 1 is a plain queue")
	flag.IntVar(&o.slowest, "slowest", 0, "with -rate, list this many of the slowest sends with their wall-clock times")
	flag.IntVar(&o.heapMB, "heap-mb", 128, "megabytes that this program may allocate between garbage collections, at least")
	flag.BoolVar(&o.amqp1, "amqp1", false, "send and receive with AMQP 1.0")
	flag.BoolVar(&o.share, "share", false, "consume a new Kafka topic through a share group")
	flag.BoolVar(&o.wait, "wait", false, "print 'ready' after the setup, and start at an empty line on standard input")
	flag.Func("pids", "comma-separated server `processes` whose CPU time is measured", o.addPids)
	flag.Usage = func() {
		fmt.Fprint(flag.CommandLine.Output(), help)
		flag.PrintDefaults()
	}
	flag.Parse()
	if o.topic == "" {
		o.topic = fmt.Sprintf("load-%d", time.Now().UnixNano())
	}
	if o.seconds == 0 && o.messages == 0 {
		o.seconds = 8
	}
	if o.mode != "publish" || o.share {
		o.subscriptions = max(o.subscriptions, 1)
	}
	o.validate()
	return o
}

func (o *options) addPids(list string) error {
	for field := range strings.SplitSeq(list, ",") {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return err
		}
		o.pids = append(o.pids, pid)
	}
	return nil
}

func (o *options) validate() {
	switch {
	case flag.NArg() > 0:
		fail("unexpected argument %q", flag.Arg(0))
	case !slices.Contains([]string{"publish", "fill", "drain"}, o.mode):
		fail("unknown mode %q", o.mode)
	case o.mode == "drain" && (o.messages == 0 || o.rate > 0):
		fail("drain needs -messages and takes no -rate")
	case o.size < 8 || o.topics < 1 || o.consumers < 1:
		fail("-size must be at least 8, and -topics and -consumers at least 1")
	case o.topics > 1 && o.subscriptions > 0:
		fail("subscriptions need a single topic")
	case o.share && !o.isKafka():
		fail("-share needs a Kafka URL")
	case o.isKafka() && (o.mode != "publish" || o.subscriptions > 1 || o.consumers > 1 || o.keys > 0):
		fail("a Kafka URL takes no -mode, -consumers or -keys, and at most one subscription")
	case o.amqp1 && (!o.isAMQP() || o.mode != "publish" || o.priorities != 0):
		fail("-amqp1 needs an AMQP URL, and takes no -mode or -priorities")
	case o.priorities != 0 && (!o.isAMQP() || o.priorities < 0 || o.priorities > 256):
		fail("-priorities needs an AMQP URL, and is at most 256")
	case o.isAMQP() && (o.batch || o.topics > 1 || o.subscriptions > 1 || o.consumers > 1 || o.keys > 0):
		fail("an AMQP URL takes no -batch, -topics, -consumers or -keys, and at most one subscription")
	case o.isNSQ() && (o.mode != "publish" || o.batch && o.rate > 0 || o.topics > 1 || o.subscriptions > 1 || o.consumers > 1 || o.keys > 0):
		fail("an NSQ URL takes no -mode, -batch with -rate, -topics, -consumers or -keys, and at most one subscription")
	case o.isNATS() && (o.batch || o.topics > 1 || o.subscriptions > 0 || o.keys > 0):
		fail("a NATS URL takes no -mode, -batch, -topics, -subscriptions or -keys")
	case o.connections < 1 || o.connections > 1 && !strings.HasPrefix(o.url, "pulsar"):
		fail("-connections needs a Pulsar URL, and is at least 1")
	case o.isFile() && (o.rate <= 0 || o.size > blockSize || o.batch || o.topics > 1 || o.subscriptions > 0):
		fail("a file URL needs -rate and a -size of at most %d, and takes no -mode, -batch, -topics or -subscriptions", blockSize)
	}
}

func (o *options) isFile() bool {
	return strings.HasPrefix(o.url, fileScheme)
}

func (o *options) isKafka() bool {
	return strings.HasPrefix(o.url, kafkaScheme)
}

func (o *options) isAMQP() bool {
	return strings.HasPrefix(o.url, amqpScheme)
}

func (o *options) isNSQ() bool {
	return strings.HasPrefix(o.url, nsqScheme)
}

func (o *options) isNATS() bool {
	return strings.HasPrefix(o.url, natsScheme)
}

// window returns the limit of messages without a receipt.
func (o *options) window() int {
	if o.batch {
		return 10000
	}
	return 1000
}

func (o *options) topicName(index int) string {
	if o.topics == 1 {
		return o.topic
	}
	return fmt.Sprintf("%s-%d", o.topic, index)
}
