// The clients and the service of bench/sagas.py. It speaks only as much HTTP as they need, which
// leaves the cores to the coordinator and its store.
package main

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var (
	address  = flag.String("address", "", "the coordinator")
	path     = flag.String("path", "", "its route for a saga")
	template = flag.String("saga", "", "the request, with {id} and {service}")
	success  = flag.String("success", "", "a text in the response for a saga that is done")
	clients  = flag.Int("clients", 1, "the number of sagas at a time")
	duration = flag.Duration("time", time.Second, "how long new sagas start")
	calls    atomic.Int64
)

// Prints the sagas, the calls of the service, the seconds, and the median seconds of a saga.
func main() {
	flag.Parse()
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			go serve(must(listener.Accept()))
		}
	}()
	saga := strings.ReplaceAll(*template, "{service}", "http://"+listener.Addr().String())
	start := time.Now()
	byClient := make([][]time.Duration, *clients)
	var group sync.WaitGroup
	for index := range byClient {
		group.Add(1)
		go func() {
			byClient[index] = submit(saga, start.Add(*duration))
			group.Done()
		}()
	}
	group.Wait()
	elapsed := time.Since(start)
	times := slices.Concat(byClient...)
	slices.Sort(times)
	fmt.Println(len(times), calls.Load(), elapsed.Seconds(), times[len(times)/2].Seconds())
}

func submit(saga string, end time.Time) (times []time.Duration) {
	const request = "POST %s HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n" +
		"content-length: %d\r\n\r\n%s"
	connection := must(net.Dial("tcp", *address))
	reader := bufio.NewReader(connection)
	for start := time.Now(); start.Before(end); start = time.Now() {
		body := strings.Replace(saga, "{id}", strconv.FormatUint(rand.Uint64(), 16), 1)
		must(fmt.Fprintf(connection, request, *path, len(body), body))
		if response := must(readBody(reader)); !bytes.Contains(response, []byte(*success)) {
			log.Fatalf("a saga is not done: %s", response)
		}
		times = append(times, time.Since(start))
	}
	return times
}

func serve(connection net.Conn) {
	defer connection.Close()
	reader := bufio.NewReader(connection)
	for {
		if _, err := readBody(reader); err != nil {
			return
		}
		calls.Add(1)
		must(io.WriteString(connection, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"))
	}
}

func readBody(reader *bufio.Reader) (body []byte, err error) {
	for {
		line, err := reader.ReadSlice('\n')
		if err != nil {
			return nil, err
		}
		if len(line) == 2 {
			_, err = io.ReadFull(reader, body)
			return body, err
		}
		name, value, _ := bytes.Cut(line, []byte(":"))
		if bytes.EqualFold(name, []byte("content-length")) {
			body = make([]byte, must(strconv.Atoi(string(bytes.TrimSpace(value)))))
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
