// Uses the client that oapi-codegen generates:  generated-go URL TOPIC [KEY]
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"time"

	"generated-go/api"
)

// ok repeats a request after 503, which has changed nothing.
func ok[Response interface{ StatusCode() int }](send func() (Response, error)) Response {
	for ; ; time.Sleep(time.Second) {
		response, err := send()
		if err != nil {
			log.Fatal(err)
		}
		if response.StatusCode() == http.StatusOK {
			return response
		}
		if response.StatusCode() != http.StatusServiceUnavailable {
			log.Fatalf("%s", any(response))
		}
	}
}

func main() {
	ctx, topic := context.Background(), os.Args[2]
	authorize := func(_ context.Context, request *http.Request) error {
		if len(os.Args) > 3 {
			request.Header.Set("Authorization", "Bearer "+os.Args[3])
		}
		return nil
	}
	client, err := api.NewClientWithResponses(os.Args[1], api.WithRequestEditorFn(authorize))
	if err != nil {
		log.Fatal(err)
	}
	ok(func() (*api.ProduceResponse, error) {
		return client.ProduceWithResponse(ctx, topic, nil, api.ProduceRequest{Records: []api.NewRecord{{Value: 7}}})
	})
	session := ok(func() (*api.SubscribeResponse, error) {
		request := api.SubscribeRequest{GroupId: topic, Topics: &[]string{topic}, AutoOffsetReset: new(api.OffsetReset("earliest"))}
		return client.SubscribeWithResponse(ctx, nil, request)
	}).JSON200
	polled := ok(func() (*api.ConsumeResponse, error) {
		return client.ConsumeWithResponse(ctx, session.ConsumerId, nil, api.ConsumeRequest{After: &session.Cursor})
	}).JSON200
	if len(polled.Records) != 1 || polled.Records[0].Value != "7" {
		log.Fatalf("unexpected records: %v", polled.Records)
	}
}
