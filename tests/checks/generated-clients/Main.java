// Uses the Java client that openapi-generator generates, with either of its HTTP libraries:  Main URL TOPIC KEY

import java.util.List;
import java.util.Map;
import java.util.Set;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.ConsumeApi;
import org.openapitools.client.api.OneCallApi;
import org.openapitools.client.model.CommitRequest;
import org.openapitools.client.model.ConsumeRequest;
import org.openapitools.client.model.NewHeader;
import org.openapitools.client.model.NewHeaders;
import org.openapitools.client.model.OffsetReset;
import org.openapitools.client.model.ProduceOneRequest;
import org.openapitools.client.model.SubscribeRequest;

public class Main {
    interface Request<T> {
        T send() throws ApiException;
    }

    /** Repeats a request after 503, which has changed nothing. */
    static <T> T ok(Request<T> request) throws ApiException, InterruptedException {
        while (true) {
            try {
                return request.send();
            } catch (ApiException error) {
                if (error.getCode() != 503) {
                    throw error;
                }
                Thread.sleep(1000);
            }
        }
    }

    static void expect(String what, Object found, Object expected) {
        if (!expected.equals(found)) {
            throw new AssertionError(what + " is " + found + ", and not " + expected);
        }
    }

    public static void main(String[] arguments) throws Exception {
        var client = Login.client(arguments[0], arguments[2]);
        var topic = arguments[1];
        var headers = new NewHeaders(List.of(new NewHeader().key("source").value("java")));
        var message = new ProduceOneRequest().topic(topic).value(7).headers(headers);
        ok(() -> new OneCallApi(client).produceOne(message, null, null, null));

        var consumers = new ConsumeApi(client);
        var subscription = new SubscribeRequest().groupId(topic).topics(Set.of(topic));
        subscription.setAutoOffsetReset(OffsetReset.EARLIEST);
        var session = ok(() -> consumers.subscribe(subscription, null, null, null));
        var id = session.getConsumerId();
        var poll = new ConsumeRequest().after(session.getCursor());
        var polled = ok(() -> consumers.consume(id, null, null, null, poll));
        expect("the number of records", polled.getRecords().size(), 1);
        expect("the value", polled.getRecords().get(0).getValue(), "7");
        expect("the headers", polled.getRecords().get(0).getHeaders(), Map.of("source", "java"));
        ok(() -> consumers.commit(id, null, null, null, new CommitRequest().cursor(polled.getCursor())));
        expect("the group", ok(() -> consumers.describe(id, null, null, null)).getGroupId(), topic);
        // The threads of the HTTP library would keep the program running for a minute.
        System.exit(0);
    }
}
