package main

import (
	"bufio"
	"errors"
	"net"
	"runtime"
	"strings"
	"sync"
)

const pulsarScheme = "pulsar://"

var (
	errConnect = errors.New("cannot connect")
	errClosed  = errors.New("connection closed")
)

// A connection carries the requests of all topics to one broker.
type connection struct {
	// wake signals that there is output. It is closed when the connection fails.
	wake chan struct{}

	mutex   sync.Mutex
	output  []byte
	pending map[uint64]chan response
	failure error
}

// connect returns at once. Requests are queued until the handshake is complete.
func connect(url string) *connection {
	c := &connection{wake: make(chan struct{}, 1), pending: map[uint64]chan response{}}
	go func() { c.fail(c.run(strings.TrimPrefix(url, pulsarScheme))) }()
	return c
}

func (c *connection) run(address string) error {
	socket, err := net.Dial("tcp", address)
	if err != nil {
		return errConnect
	}
	defer socket.Close()
	if _, err := socket.Write(frame(typeConnect, message{}.text(1, "bulk").number(4, protocolVersion), nil)); err != nil {
		return errConnect
	}
	input := bufio.NewReaderSize(socket, 64<<10)
	if kind, _, err := readCommand(input); err != nil || kind != typeConnected {
		return errConnect
	}
	go c.writeOutput(socket)
	for {
		kind, body, err := readCommand(input)
		if err != nil {
			return errClosed
		}
		c.dispatch(kind, body)
	}
}

// writeOutput sends all queued frames in one system call.
func (c *connection) writeOutput(socket net.Conn) {
	var frames []byte
	for range c.wake {
		runtime.Gosched() // Other topics that are ready to run add their frames first.
		c.mutex.Lock()
		frames, c.output = c.output, frames[:0]
		c.mutex.Unlock()
		if len(frames) == 0 {
			continue
		}
		if _, err := socket.Write(frames); err != nil {
			socket.Close() // The reader then fails the requests.
			return
		}
	}
}

// enqueue needs the mutex, and a connection that has not failed.
func (c *connection) enqueue(frame []byte) {
	c.output = append(c.output, frame...)
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *connection) dispatch(kind uint64, body message) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if kind == typePing {
		c.enqueue(frame(typePong, nil, nil))
	} else if id, r, ok := parseResponse(kind, body); ok && c.pending[id] != nil {
		c.pending[id] <- r
		delete(c.pending, id)
	}
}

// ask sends a frame and waits for the response with this id.
func (c *connection) ask(id uint64, frame []byte) (message, error) {
	done := make(chan response, 1)
	c.mutex.Lock()
	if c.failure != nil {
		done <- response{err: c.failure}
	} else {
		c.pending[id] = done
		c.enqueue(frame)
	}
	c.mutex.Unlock()
	r := <-done
	return r.body, r.err
}

func (c *connection) fail(err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.failure = err
	close(c.wake)
	for _, done := range c.pending {
		done <- response{err: err}
	}
}

func (c *connection) hasFailed() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.failure != nil
}
