package main

import (
	"context"
	"crypto/rand"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	kafkaScheme  = "kafka://"
	kafkaTimeout = time.Minute
)

// A kafkaPublisher is an idempotent producer with acks=all. It sends to each partition in turn.
type kafkaPublisher struct {
	client     *kgo.Client
	partitions int
	payload    []byte
}

func connectKafka(o *options, settings ...kgo.Opt) *kgo.Client {
	seed := kgo.SeedBrokers(strings.TrimPrefix(o.url, kafkaScheme))
	client, err := kgo.NewClient(append(settings, seed, kgo.DisableClientMetrics(), kgo.MetadataMinAge(250*time.Millisecond))...)
	check(err, "create the client")
	return client
}

func newKafkaPublisher(o *options) *kafkaPublisher {
	// Without a linger, franz-go still batches the records that wait for a request.
	var linger time.Duration
	if o.batch {
		linger = time.Millisecond
	}
	client := connectKafka(o,
		kgo.DefaultProduceTopic(o.topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerBatchMaxBytes(128<<10),
		kgo.ProducerLinger(linger),
		kgo.MaxBufferedRecords(o.window()),
		kgo.RecordDeliveryTimeout(kafkaTimeout),
		kgo.UnknownTopicRetries(-1),
	)
	p := &kafkaPublisher{client: client, partitions: o.topics, payload: make([]byte, o.size)}
	rand.Read(p.payload)
	return p
}

// ensureTopic creates the topic unless it exists.
func (p *kafkaPublisher) ensureTopic(name string) {
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: int32(p.partitions), ReplicationFactor: 1}}
	response, err := request.RequestWith(context.Background(), p.client)
	check(err, "create the topic")
	if code := response.Topics[0].ErrorCode; code != kerr.TopicAlreadyExists.Code {
		check(kerr.ErrorForCode(code), "create the topic")
	}
}

// mark writes a record without a value to each partition, and returns its offset in the first partition.
func (p *kafkaPublisher) mark() int64 {
	records := make([]*kgo.Record, p.partitions)
	for i := range records {
		records[i] = &kgo.Record{Partition: int32(i)}
	}
	check(p.client.ProduceSync(context.Background(), records...).FirstErr(), "publish")
	return records[0].Offset
}

func (p *kafkaPublisher) send(number int, timed *sample) {
	callback := onKafkaReceipt
	if timed != nil {
		callback = func(record *kgo.Record, err error) {
			timed.latency = time.Since(timed.intended)
			onKafkaReceipt(record, err)
		}
	}
	p.client.Produce(context.Background(), &kgo.Record{Partition: int32(number % p.partitions), Value: p.payload}, callback)
}

func (p *kafkaPublisher) flush() {
	check(p.client.Flush(context.Background()), "flush")
}

func onKafkaReceipt(_ *kgo.Record, err error) {
	check(err, "publish")
}

// consumeKafka counts the records of the first partition, from an offset to the next mark.
func consumeKafka(o *options, first int64) (count int) {
	client := connectKafka(o, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{o.topic: {0: kgo.NewOffset().At(first)}}))
	for {
		deadline, cancel := context.WithTimeout(context.Background(), kafkaTimeout)
		fetches := client.PollFetches(deadline)
		cancel()
		check(fetches.Err(), "fetch")
		for record := range fetches.RecordsAll() {
			if record.Value == nil {
				return count
			}
			if record.Offset != first+int64(count) || len(record.Value) != o.size {
				fail("expected offset %d, got %d with %d bytes", first+int64(count), record.Offset, len(record.Value))
			}
			count++
		}
	}
}

func runKafka(o *options) result {
	began := time.Now()
	publisher := newKafkaPublisher(o)
	publisher.ensureTopic(o.topic)
	// The mark also keeps the loading of the partitions out of the measured phase.
	first := publisher.mark() + 1
	r := result{Topic: o.topic, SetupSeconds: time.Since(began).Seconds()}
	delivered := make(chan int)
	if o.share {
		member := joinShareGroup(o, publisher.client)
		defer member.Close()
		go func() { delivered <- consumeShared(member) }()
	} else if o.subscriptions > 0 {
		go func() { delivered <- consumeKafka(o, first) }()
	}
	prepareHeap(o.heapMB)
	schedule := newSchedule(o)
	awaitStart(o)

	meter := startMeter(o.pids)
	r.Published = schedule.run(publisher)
	if o.subscriptions > 0 {
		publisher.mark()
		if r.Delivered = <-delivered; r.Delivered != r.Published {
			fail("published %d records, but received %d", r.Published, r.Delivered)
		}
	}
	r.usage = meter.stop()
	return r.withRates(o, schedule.samples)
}
