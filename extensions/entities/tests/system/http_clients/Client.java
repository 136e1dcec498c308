// SPDX-License-Identifier: Apache-2.0
// The visit of test_entity_http_clients.py with java.net.http, which offers an upgrade to HTTP/2 with each request.
// The stream of events comes by HttpURLConnection.
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;

class Client {
    static final String NOTE = "{\"owner\":7,\"text\":\"n\u00f6\"}";
    static final HttpClient client = HttpClient.newHttpClient();
    static final PrintStream out = new PrintStream(System.out, true, UTF_8);

    static HttpRequest.Builder to(String url) {
        return HttpRequest.newBuilder(URI.create(url)).header("Idempotency-Key", "first");
    }

    static void show(HttpRequest.Builder request) throws Exception {
        var response = client.send(request.build(), BodyHandlers.ofString());
        var repeated = response.headers().firstValue("lockstep-repeated").orElse("no");
        out.println(response.statusCode() + " " + repeated + " " + response.body().strip());
    }

    public static void main(String[] entities) throws Exception {
        for (String entity : entities) {
            var stream = URI.create(entity.replace("/entities/", "/events/")).toURL().openStream();
            var lines = new BufferedReader(new InputStreamReader(stream, UTF_8)).lines();
            var events = lines.filter(line -> line.startsWith("data:")).iterator();
            var inChunks = BodyPublishers.fromPublisher(BodyPublishers.ofString(" ".repeat(100_000) + NOTE));
            out.println(events.next());
            show(to(entity + "/note").expectContinue(true).POST(inChunks));
            out.println(events.next());
            show(to(entity + "/note").POST(BodyPublishers.ofString(NOTE)));
            show(to(entity + "/note").PUT(BodyPublishers.ofString(NOTE)));
            show(to(entity));
        }
    }
}
