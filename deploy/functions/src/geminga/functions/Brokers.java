package geminga.functions;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Calls the brokers' REST API. A request goes to the next broker until one can serve it. */
final class Brokers {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration TIMEOUT = Duration.ofSeconds(30);
    private static final Duration RETRY_WINDOW = Duration.ofSeconds(60);
    private static final Duration TOKEN_REFRESH = Duration.ofSeconds(1);
    private static final Executor AFTER_PAUSE = CompletableFuture.delayedExecutor(200, TimeUnit.MILLISECONDS);

    private final List<String> urls;
    private final Path tokenFile;
    private final HttpClient client;
    private volatile int current;
    private volatile Login login;

    private record Login(String authorization, long readAtNanos) {}

    /** A refusal, or with the status 0 a broker that did not answer. */
    static final class Failure extends RuntimeException {
        private static final long serialVersionUID = 1;
        final int status;

        Failure(int status, String message) {
            super(message);
            this.status = status;
        }
    }

    Brokers(Options options) throws IOException, GeneralSecurityException {
        String[] parts = options.http.replaceAll("/+$", "").split("://", 2);
        if (parts.length != 2 || !parts[0].matches("https?")) {
            throw new IllegalArgumentException("--http must start with http:// or https://");
        }
        urls = Arrays.stream(parts[1].split(",")).map(host -> parts[0] + "://" + host).toList();
        tokenFile = options.tokenFile;
        HttpClient.Builder builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1);
        if (options.caFile != null) {
            builder.sslContext(trusting(options.caFile));
        }
        client = builder.connectTimeout(Duration.ofSeconds(3)).build();
    }

    private static SSLContext trusting(Path caFile) throws IOException, GeneralSecurityException {
        KeyStore roots = KeyStore.getInstance(KeyStore.getDefaultType());
        roots.load(null, null);
        try (InputStream file = Files.newInputStream(caFile)) {
            for (Certificate certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                roots.setCertificateEntry("ca-" + roots.size(), certificate);
            }
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(roots);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }

    /** Encodes a segment of a path, or a value of a query. */
    static String encode(String text) {
        return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20");
    }

    /** Unlike {@code join}, this ends when Pulsar interrupts an instance to stop it. */
    static <T> T await(CompletableFuture<T> future) {
        try {
            return future.get();
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new Failure(0, "interrupted");
        } catch (ExecutionException error) {
            throw error.getCause() instanceof Failure failure ? failure : new IllegalStateException(error.getCause());
        }
    }

    /** The URL of one broker that is ready. */
    String answeringUrl() {
        await(attempt("GET", "/admin/v2/brokers/ready", new byte[0], null, deadline()));
        return urls.get(current);
    }

    JsonNode get(String path) {
        return call("GET", path, null);
    }

    JsonNode call(String method, String path, Object body) {
        return await(send(method, path, body));
    }

    /** Returns false if the resource exists. */
    boolean create(String path, Object body) {
        return isTaken(409, send("PUT", path, body));
    }

    /** Succeeds also if the resource does not exist. */
    void delete(String path) {
        isTaken(404, send("DELETE", path, null));
    }

    boolean accepts(String authorization) {
        return isTaken(401, attempt("GET", "/admin/v2/brokers/version", new byte[0], authorization, deadline()));
    }

    private static boolean isTaken(int refusal, CompletableFuture<?> request) {
        try {
            await(request);
            return true;
        } catch (Failure failure) {
            if (failure.status != refusal) {
                throw failure;
            }
            return false;
        }
    }

    /** Sends a request as the worker. The body is JSON, unless it is an array of bytes. */
    CompletableFuture<JsonNode> send(String method, String path, Object body) {
        try {
            byte[] bytes = body instanceof byte[] raw ? raw : body == null ? new byte[0] : JSON.writeValueAsBytes(body);
            return attempt(method, path, bytes, tokenFile == null ? null : authorization(), deadline()).thenApply(Brokers::parse);
        } catch (IOException error) {
            return CompletableFuture.failedFuture(new Failure(0, error.toString()));
        }
    }

    /** The file is read again from time to time, because a token may be renewed. */
    private String authorization() throws IOException {
        Login known = login;
        if (known == null || System.nanoTime() - known.readAtNanos() > TOKEN_REFRESH.toNanos()) {
            known = new Login("Bearer " + Files.readString(tokenFile).strip(), System.nanoTime());
            login = known;
        }
        return known.authorization();
    }

    private static Instant deadline() {
        return Instant.now().plus(RETRY_WINDOW);
    }

    private static JsonNode parse(String body) {
        try {
            return JSON.readTree(body);
        } catch (IOException error) {
            throw new Failure(0, "a broker's answer is not JSON");
        }
    }

    private CompletableFuture<String> attempt(String method, String path, byte[] body, String authorization, Instant deadline) {
        int index = current;
        HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(urls.get(index) + path))
                .method(method, HttpRequest.BodyPublishers.ofByteArray(body))
                .header("Content-Type", "application/json")
                .timeout(TIMEOUT);
        if (authorization != null) {
            request.header("Authorization", authorization);
        }
        return client.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString()).handle((response, error) -> {
            int status = error == null ? response.statusCode() : 0;
            if (status / 100 == 2) {
                return CompletableFuture.completedFuture(response.body());
            }
            if ((status == 0 || status == 503) && Instant.now().isBefore(deadline)) {
                current = (index + 1) % urls.size();
                return CompletableFuture.runAsync(() -> {}, AFTER_PAUSE)
                        .thenCompose(paused -> attempt(method, path, body, authorization, deadline));
            }
            String reason = error == null ? "answered " + status + " " + response.body() : "did not answer: " + error;
            return CompletableFuture.<String>failedFuture(new Failure(status, urls.get(index) + " " + reason));
        }).thenCompose(next -> next);
    }
}
