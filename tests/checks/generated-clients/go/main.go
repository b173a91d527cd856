// Uses the Go client that openapi-generator generates:  consumer URL TOPIC KEY
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"time"

	api "github.com/GIT_USER_ID/GIT_REPO_ID"
)

// ok repeats a request after 503, which has changed nothing.
func ok[Result any](send func() (Result, *http.Response, error)) Result {
	for ; ; time.Sleep(time.Second) {
		result, response, err := send()
		if err == nil {
			return result
		}
		if response == nil || response.StatusCode != http.StatusServiceUnavailable {
			log.Fatalf("%+v", err)
		}
	}
}

func main() {
	configuration := api.NewConfiguration()
	configuration.Servers = api.ServerConfigurations{{URL: os.Args[1]}}
	client := api.NewAPIClient(configuration)
	topic := os.Args[2]
	ctx := context.WithValue(context.Background(), api.ContextAccessToken, os.Args[3])

	record := api.NewRecord{Value: 7}
	record.SetHeaders(api.MapmapOfStringAnyAsNewHeaders(&map[string]any{"source": "go"}))
	ok(client.ProduceAPI.Produce(ctx, topic).ProduceRequest(*api.NewProduceRequest([]api.NewRecord{record})).Execute)

	subscription := api.NewSubscribeRequest(topic)
	subscription.SetTopics([]string{topic})
	subscription.SetAutoOffsetReset("earliest")
	session := ok(client.ConsumeAPI.Subscribe(ctx).SubscribeRequest(*subscription).Execute)
	poll := api.NewConsumeRequest()
	poll.SetAfter(session.Cursor)
	polled := ok(client.ConsumeAPI.Consume(ctx, session.ConsumerId).ConsumeRequest(*poll).Execute)
	if len(polled.Records) != 1 || polled.Records[0].Value != "7" {
		log.Fatalf("unexpected records: %v", polled.Records)
	}
	commit := api.NewCommitRequest()
	commit.SetCursor(polled.Cursor)
	ok(client.ConsumeAPI.Commit(ctx, session.ConsumerId).CommitRequest(*commit).Execute)
	if described := ok(client.ConsumeAPI.Describe(ctx, session.ConsumerId).Execute); described.GroupId != topic {
		log.Fatalf("unexpected group: %v", described.GroupId)
	}
}
