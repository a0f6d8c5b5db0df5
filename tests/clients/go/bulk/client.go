package main

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	retryInterval  = 250 * time.Millisecond
	lookupRedirect = 0
)

type client struct {
	serviceURL, subscription string
	closeProducers           bool
	// Requests and producers share one sequence of ids, so that a connection needs one table of pending responses.
	lastID atomic.Uint64

	mutex       sync.Mutex
	connections map[string]*connection
	retries     map[string]int
}

// publish retries until the topic has acknowledged one message.
func (c *client) publish(topic string) {
	for {
		err := c.attempt("persistent://" + topic)
		if err == nil {
			return
		}
		c.mutex.Lock()
		c.retries[err.Error()]++
		c.mutex.Unlock()
		time.Sleep(retryInterval)
	}
}

func (c *client) attempt(topic string) error {
	owner, err := c.lookup(topic)
	if err != nil {
		return err
	}
	id := c.lastID.Add(1)
	producer := message{}.text(1, topic).number(2, id).number(3, id)
	if c.subscription != "" {
		producer = producer.text(13, c.subscription)
	}
	if _, err = owner.ask(id, frame(typeProducer, producer, nil)); err != nil {
		return err
	}
	if _, err = owner.ask(id, sendFrame(id)); err != nil || !c.closeProducers {
		return err
	}
	_, err = owner.ask(id, frame(typeCloseProducer, message{}.number(1, id).number(2, id), nil))
	return err
}

// lookup returns the connection to the topic's owner.
func (c *client) lookup(topic string) (*connection, error) {
	url, authoritative := c.serviceURL, uint64(0)
	for {
		id := c.lastID.Add(1)
		request := message{}.text(1, topic).number(2, id).number(3, authoritative)
		response, err := c.connection(url).ask(id, frame(typeLookup, request, nil))
		if err != nil {
			return nil, err
		}
		url, authoritative = string(response.field(1).bytes), response.field(5).number
		if response.field(3).number != lookupRedirect {
			return c.connection(url), nil
		}
	}
}

// connection replaces a connection that has failed.
func (c *client) connection(url string) *connection {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if current := c.connections[url]; current == nil || current.hasFailed() {
		c.connections[url] = connect(url)
	}
	return c.connections[url]
}
