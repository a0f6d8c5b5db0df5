package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// joinShareGroup returns the only member of a group named like the topic, once it has received the first mark.
func joinShareGroup(o *options, admin *kgo.Client) *kgo.Client {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: o.topic,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: kmsg.StringPtr("earliest")}},
	}}
	response, err := request.RequestWith(context.Background(), admin)
	check(err, "configure the group")
	check(kerr.ErrorForCode(response.Resources[0].ErrorCode), "configure the group")
	// Kafka applies a config shortly after it has answered.
	time.Sleep(500 * time.Millisecond)
	member := connectKafka(o, kgo.ShareGroup(o.topic), kgo.ConsumeTopics(o.topic))
	consumeShared(member)
	return member
}

// consumeShared accepts and counts the records up to the next mark.
func consumeShared(member *kgo.Client) (count int) {
	for isDone := false; !isDone; {
		deadline, cancel := context.WithTimeout(context.Background(), kafkaTimeout)
		fetches := member.PollFetches(deadline)
		cancel()
		check(fetches.Err(), "fetch")
		for record := range fetches.RecordsAll() {
			record.Ack(kgo.AckAccept)
			if record.Value == nil {
				isDone = true
			} else {
				count++
			}
		}
	}
	check(member.FlushAcks(context.Background()), "acknowledge")
	return count
}
