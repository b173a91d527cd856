// Prints the value of each record, with r3labs/sse.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"

	"github.com/r3labs/sse/v2"
)

func main() {
	client := sse.NewClient(os.Args[1])
	// The library reconnects after an error, but returns at the regular end of a stream.
	for {
		err := client.SubscribeRaw(func(event *sse.Event) {
			// If a connection breaks after a keep-alive comment, the library reports an event without data.
			if len(event.Event) > 0 || len(event.Data) == 0 {
				return
			}
			var record struct{ Value string }
			if err := json.Unmarshal(event.Data, &record); err != nil {
				log.Fatal(err)
			}
			fmt.Println("value", record.Value)
		})
		if err != nil {
			log.Fatal(err)
		}
	}
}
