// Package load has the map and the workers that both Go programs use.
package load

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	keys = 100_000
	// A write to this key gives its value to all keys.
	fill = math.MaxUint64
	// A call is tried this often, a millisecond apart.
	attempts = 1000
)

var (
	applied atomic.Uint64
	// Calls by the upper bits of their nanoseconds as a float32: 64 buckets for each doubling.
	latencies [1 << 14]atomic.Uint64
)

// Map is the state. A command is a key of eight bytes, and a value.
type Map map[uint64][]byte

func (m Map) Apply(command []byte) {
	applied.Add(1)
	key, value := binary.LittleEndian.Uint64(command), command[8:]

	if key != fill {
		m[key] = bytes.Clone(value)
		return
	}
	for key := range uint64(keys) {
		m[key] = bytes.Clone(value)
	}
}

func (m Map) Save(to io.Writer) error {
	out := bufio.NewWriterSize(to, 1<<20)

	var head [12]byte
	for key, value := range m {
		binary.LittleEndian.PutUint64(head[:], key)
		binary.LittleEndian.PutUint32(head[8:], uint32(len(value)))
		out.Write(head[:])
		out.Write(value)
	}
	return out.Flush()
}

func (m Map) Restore(from io.Reader) error {
	clear(m)
	in := bufio.NewReaderSize(from, 1<<20)

	var head [12]byte
	for {
		if _, err := io.ReadFull(in, head[:]); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		value := make([]byte, binary.LittleEndian.Uint32(head[8:]))
		if _, err := io.ReadFull(in, value); err != nil {
			return err
		}
		m[binary.LittleEndian.Uint64(head[:])] = value
	}
}

// Member is a library's in-process handle.
type Member interface {
	Leads() bool
	Write(command []byte) error
	Read(key uint64) ([]byte, error)
}

func Address(number uint64) string { return fmt.Sprintf("127.0.0.1:700%d", number) }

func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Serve obeys lines on the standard input, which `run` describes.
func Serve(member Member) {
	fmt.Println("ready")

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var workers, size int
		var keys uint64
		var seconds float64

		switch kind, rest, _ := strings.Cut(lines.Text(), " "); kind {
		case "leads":
			fmt.Println(member.Leads())
		case "applied":
			fmt.Println(applied.Load())
		case "fill":
			Must(fmt.Sscan(rest, &size))
			retry(func() error { return member.Write(command(fill, make([]byte, size))) })
			fmt.Println("filled")
		case "read", "write":
			Must(fmt.Sscan(rest, &workers, &size, &keys, &seconds))
			run(member, kind == "read", workers, size, keys, time.Duration(seconds*1e9))
		default:
			log.Fatal("an unknown line")
		}
	}
}

func command(key uint64, value []byte) []byte {
	return append(binary.LittleEndian.AppendUint64(make([]byte, 0, 8+len(value)), key), value...)
}

func retry(call func() error) {
	err := call()
	for attempt := 1; err != nil && attempt < attempts; attempt++ {
		time.Sleep(time.Millisecond)
		err = call()
	}
	Check(err)
}

func run(member Member, reads bool, workers, size int, keys uint64, duration time.Duration) {
	value := bytes.Repeat([]byte{'x'}, size)
	start := time.Now()

	var group sync.WaitGroup
	for worker := range workers {
		group.Go(func() {
			random := uint64(worker+1) * 0x9e3779b97f4a7c15

			for began := time.Since(start); began < duration; {
				random = random*6364136223846793005 + 1
				key := (random >> 33) % keys

				retry(func() error {
					if !reads {
						return member.Write(command(key, value))
					}
					found, err := member.Read(key)
					if err == nil && len(found) != size {
						log.Fatal("a read has a wrong value")
					}
					return err
				})

				now := time.Since(start)
				latencies[math.Float32bits(float32(now-began))>>17].Add(1)
				began = now
			}
		})
	}
	group.Wait()

	line := fmt.Appendf(nil, "%f", time.Since(start).Seconds())
	for at := range latencies {
		if count := latencies[at].Swap(0); count > 0 {
			line = fmt.Appendf(line, " %d:%d", at, count)
		}
	}
	fmt.Println(string(line))
}
