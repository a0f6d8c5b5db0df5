package main

import (
	"bufio"
	"encoding/binary"
	"hash/crc32"
	"io"
	"log"
	"net"
	"strings"
	"time"
)

const (
	// As in the official clients, half of the permits are renewed at a time.
	permits         = 1000
	consumerID      = 1
	deliveryTimeout = 30 * time.Second
)

// A drain consumes a backlog of unbatched messages that start with their number. Unlike an official client, it reads them
// all into one buffer.
type drain struct {
	socket net.Conn
	input  *bufio.Reader
	buffer []byte
}

// drainTopic receives, verifies and acknowledges the first messages of a topic, on the broker that owns it.
func drainTopic(url, topic, subscription string, messages int) {
	socket, err := net.Dial("tcp", strings.TrimPrefix(url, pulsarScheme))
	check(err)
	defer socket.Close()
	d := &drain{socket: socket, input: bufio.NewReaderSize(socket, 1<<20)}
	d.send(frame(typeConnect, message{}.text(1, "bulk").number(4, protocolVersion), nil))
	d.expect(typeConnected)
	const shared, earliest = 1, 1
	subscribe := message{}.text(1, "persistent://"+topic).text(2, subscription).number(3, shared)
	d.send(frame(typeSubscribe, subscribe.number(4, consumerID).number(5, 1).number(13, earliest), nil))
	d.expect(typeSuccess)
	d.send(flowFrame(permits))

	for first := 0; first < messages; first += permits / 2 {
		const individual = 0
		acknowledgement := message{}.number(1, consumerID).number(2, individual)
		for number := first; number < min(first+permits/2, messages); number++ {
			command, rest := d.expect(typeMessage)
			if found := binary.LittleEndian.Uint64(verifiedPayload(rest)); found != uint64(number) {
				log.Fatalf("received message %d instead of %d", found, number)
			}
			acknowledgement = acknowledgement.text(3, string(command.field(2).bytes))
		}
		d.send(append(flowFrame(permits/2), frame(typeAck, acknowledgement, nil)...))
	}
}

func flowFrame(count uint64) []byte {
	return frame(typeFlow, message{}.number(1, consumerID).number(2, count), nil)
}

func (d *drain) send(frames []byte) {
	check(d.socket.SetDeadline(time.Now().Add(deliveryTimeout)))
	_, err := d.socket.Write(frames)
	check(err)
}

// expect returns the next command and the rest of its frame. Both are valid until the next call.
func (d *drain) expect(wanted uint64) (message, []byte) {
	for {
		received := d.nextFrame()
		end := 4 + binary.BigEndian.Uint32(received)
		switch kind, body := message(received[4:end]).command(); kind {
		case wanted:
			return body, received[end:]
		case typePing:
			d.send(frame(typePong, nil, nil))
		default:
			log.Fatalf("received a command of type %d instead of %d: %q", kind, wanted, body)
		}
	}
}

func (d *drain) nextFrame() []byte {
	header, err := d.input.Peek(4)
	check(err)
	size := 4 + int(binary.BigEndian.Uint32(header))
	if size > len(d.buffer) {
		d.buffer = make([]byte, size)
	}
	_, err = io.ReadFull(d.input, d.buffer[:size])
	check(err)
	return d.buffer[4:size]
}

// verifiedPayload takes the part of a frame that follows the command.
func verifiedPayload(rest []byte) []byte {
	covered := rest[6:]
	if binary.BigEndian.Uint16(rest) != checksumMagic || binary.BigEndian.Uint32(rest[2:]) != crc32.Checksum(covered, castagnoli) {
		log.Fatal("checksum mismatch")
	}
	return covered[4+binary.BigEndian.Uint32(covered):]
}
