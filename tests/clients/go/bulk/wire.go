package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// The command types of PulsarApi.proto. Each is also the number of its field in BaseCommand.
const (
	typeConnect         = 2
	typeConnected       = 3
	typeSubscribe       = 4
	typeProducer        = 5
	typeSend            = 6
	typeSendReceipt     = 7
	typeSendError       = 8
	typeMessage         = 9
	typeAck             = 10
	typeFlow            = 11
	typeSuccess         = 13
	typeError           = 14
	typeCloseProducer   = 15
	typeProducerSuccess = 17
	typePing            = 18
	typePong            = 19
	typeLookup          = 23
	typeLookupResponse  = 24
)

const (
	protocolVersion = 21
	checksumMagic   = 0x0e01
)

// The fields of each response that hold its request or producer id and its error code.
var responseTypes = map[uint64]struct {
	name     string
	id, code protowire.Number
}{
	typeSendReceipt:     {"SEND_RECEIPT", 1, 0},
	typeSendError:       {"SEND_ERROR", 1, 3},
	typeSuccess:         {"SUCCESS", 1, 0},
	typeError:           {"ERROR", 1, 2},
	typeCloseProducer:   {"CLOSE_PRODUCER", 1, 0},
	typeProducerSuccess: {"PRODUCER_SUCCESS", 1, 0},
	typeLookupResponse:  {"LOOKUP_RESPONSE", 4, 6},
}

// The first values of the enum ServerError. Later ones are reported by number.
var errorNames = strings.Fields(`UnknownError MetadataError PersistenceError AuthenticationError AuthorizationError
	ConsumerBusy ServiceNotReady ProducerBlockedQuotaExceededError ProducerBlockedQuotaExceededException ChecksumError
	UnsupportedVersionError TopicNotFound SubscriptionNotFound ConsumerNotFound TooManyRequests TopicTerminatedError
	ProducerBusy InvalidTopicName`)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A message is an encoded protobuf message. The official client's generated types are internal to it.
type message []byte

type field struct {
	present bool
	number  uint64
	bytes   []byte
}

type response struct {
	body message
	err  error
}

func (m message) number(tag protowire.Number, value uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, tag, protowire.VarintType), value)
}

func (m message) text(tag protowire.Number, value string) message {
	return protowire.AppendString(protowire.AppendTag(m, tag, protowire.BytesType), value)
}

// field returns the first field with this tag.
func (m message) field(tag protowire.Number) (f field) {
	for len(m) > 0 {
		found, kind, size := protowire.ConsumeField(m)
		check(protowire.ParseError(size))
		if found == tag {
			value := m[protowire.SizeTag(tag):]
			if kind == protowire.BytesType {
				f.bytes, _ = protowire.ConsumeBytes(value)
			} else {
				f.number, _ = protowire.ConsumeVarint(value)
			}
			f.present = true
			break
		}
		m = m[size:]
	}
	return f
}

func frame(kind protowire.Number, body message, payload []byte) []byte {
	command := message{}.number(1, uint64(kind)).text(kind, string(body))
	size := 4 + len(command) + len(payload)
	out := binary.BigEndian.AppendUint32(make([]byte, 0, 4+size), uint32(size))
	out = binary.BigEndian.AppendUint32(out, uint32(len(command)))
	return append(append(out, command...), payload...)
}

// sendFrame returns a producer's first message, which has one byte.
func sendFrame(producer uint64) []byte {
	metadata := message{}.text(1, "bulk").number(2, 0).number(3, uint64(time.Now().UnixMilli()))
	covered := append(append(binary.BigEndian.AppendUint32(nil, uint32(len(metadata))), metadata...), 'x')
	checksum := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(nil, checksumMagic), crc32.Checksum(covered, castagnoli))
	return frame(typeSend, message{}.number(1, producer).number(2, 0), append(checksum, covered...))
}

// readCommand reads a frame without a payload.
func readCommand(input io.Reader) (kind uint64, body message, err error) {
	var sizes [8]byte
	if _, err := io.ReadFull(input, sizes[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(sizes[4:])
	if binary.BigEndian.Uint32(sizes[:4]) != size+4 {
		check(fmt.Errorf("unexpected frame header %x", sizes))
	}
	command := make(message, size)
	if _, err := io.ReadFull(input, command); err != nil {
		return 0, nil, err
	}
	kind, body = command.command()
	return kind, body, nil
}

// command returns the type and the body of a BaseCommand.
func (m message) command() (kind uint64, body message) {
	kind = m.field(1).number
	return kind, m.field(protowire.Number(kind)).bytes
}

// parseResponse returns false for a command that ends no request.
func parseResponse(kind uint64, body message) (id uint64, r response, ok bool) {
	layout, ok := responseTypes[kind]
	if !ok {
		return 0, r, false
	}
	r.body = body
	switch code := body.field(layout.code); {
	case kind == typeCloseProducer:
		r.err = errors.New(layout.name)
	case code.present && code.number < uint64(len(errorNames)):
		r.err = fmt.Errorf("%s(%s)", layout.name, errorNames[code.number])
	case code.present:
		r.err = fmt.Errorf("%s(%d)", layout.name, code.number)
	}
	return body.field(layout.id).number, r, true
}
