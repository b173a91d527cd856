import org.openapitools.client.ApiClient;

class Login {
    static ApiClient client(String url, String key) {
        var client = new ApiClient().setBasePath(url).setReadTimeout(40_000);
        client.setBearerToken(key);
        return client;
    }
}
