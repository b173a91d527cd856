import org.openapitools.client.ApiClient;

class Login {
    static ApiClient client(String url, String key) {
        var client = new ApiClient();
        client.updateBaseUri(url);
        return client.setRequestInterceptor(request -> request.header("Authorization", "Bearer " + key));
    }
}
