// Receives CloudEvents on the port in its argument, and prints each as a line of JSON.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	cloudevents "github.com/cloudevents/sdk-go/v2"
)

func main() {
	protocol, err := cloudevents.NewHTTP()
	if err != nil {
		log.Fatal(err)
	}
	handler, err := cloudevents.NewHTTPReceiveHandler(context.Background(), protocol, func(event cloudevents.Event) error {
		line, err := event.MarshalJSON()
		fmt.Println(string(line))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("POST /", handler)
	http.HandleFunc("GET /ready", func(response http.ResponseWriter, _ *http.Request) { fmt.Fprint(response, "ready") })
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}
