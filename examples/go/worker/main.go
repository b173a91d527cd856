// Command worker works on the messages of a queue. All workers of a queue share its messages.
//
// Standard library only. Usage: worker [URL TOPIC QUEUE]
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// work processes one message: put your code here. After an error, only this message comes again,
// and finally becomes a dead letter.
func work(message Message) error {
	var job map[string]any
	if err := json.Unmarshal(message.Value, &job); err != nil {
		return err
	}
	_, err := fmt.Println(message.Partition, message.Offset, job)
	return err
}

// Message is a message of the queue.
type Message struct {
	Receipt   string          `json:"receipt"`
	Partition int32           `json:"partition"`
	Offset    int64           `json:"offset"`
	Value     json.RawMessage `json:"value"`
}

// transient has the statuses after which the same request is sent again.
var transient = map[int]bool{429: true, 500: true, 502: true, 503: true, 504: true}

var client = http.Client{Timeout: 60 * time.Second}

// call repeats a request until it succeeds, and returns the messages of the response.
func call(url string, fields map[string]any) []Message {
	body, err := json.Marshal(fields)
	if err != nil {
		log.Fatal(err)
	}
	for ; ; time.Sleep(time.Second) {
		status, text := post(url, body)
		var response struct {
			Messages []Message `json:"messages"`
		}
		if status == http.StatusOK && json.Unmarshal(text, &response) == nil {
			return response.Messages
		}
		if status != http.StatusOK && !transient[status] {
			log.Fatalf("%d: %s", status, text)
		}
		log.Printf("trying again: %s", text)
	}
}

// post sends a request. If the connection breaks, the status is 503 and the text is the error.
func post(url string, body []byte) (int, []byte) {
	request, err := http.NewRequest(http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	// Only needed if Sluice has access control.
	if key := os.Getenv("SLUICE_API_KEY"); key != "" {
		request.Header.Set("Authorization", "Bearer "+key)
	}
	response, err := client.Do(request)
	if err != nil {
		return http.StatusServiceUnavailable, []byte(err.Error())
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return http.StatusServiceUnavailable, []byte(err.Error())
	}
	return response.StatusCode, text
}

// handle works on a message, and keeps it from other workers however long that takes.
func handle(queue string, message Message) error {
	result := make(chan error)
	go func() { result <- work(message) }()
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(10 * time.Second):
			call(queue+"/extend", map[string]any{"receipts": []string{message.Receipt}})
		}
	}
}

func main() {
	arguments := []string{"http://localhost:8080", "events", "example-go-jobs"}
	copy(arguments, os.Args[1:])
	queue := fmt.Sprintf("%s/api/queues/%s", arguments[0], arguments[2])
	// After a signal, the worker finishes the message that it has or is about to get.
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, cancel) // a second signal ends the program at once
	var done []string
	for ctx.Err() == nil {
		// One message at a time: a crash counts as a delivery of every message that a worker holds.
		receive := map[string]any{"topics": arguments[1:2], "value_format": "json", "ack": done, "timeout_ms": 5000}
		done = nil
		for _, message := range call(queue+"/receive", receive) {
			if err := handle(queue, message); err != nil {
				log.Printf("offset %d has failed: %v", message.Offset, err)
				reason := fmt.Sprintf("failed: %.400v", err) // alerts show it; at most 500 characters
				call(queue+"/release", map[string]any{"receipts": []string{message.Receipt}, "reason": reason})
			} else {
				done = append(done, message.Receipt)
			}
		}
	}
	if done != nil {
		call(queue+"/ack", map[string]any{"receipts": done})
	}
}
