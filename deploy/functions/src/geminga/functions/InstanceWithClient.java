package geminga.functions;

import java.io.IOException;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiFunction;
import org.apache.pulsar.client.api.ClientBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.functions.proto.InstanceCommunication.FunctionStatus;
import org.apache.pulsar.functions.proto.InstanceCommunication.MetricsData;
import org.apache.pulsar.functions.runtime.Runtime;

/** An instance that gets a new client at each start. Pulsar starts it again while it is not alive. */
final class InstanceWithClient implements Runtime {
    private final Callable<ClientBuilder> login;
    private final BiFunction<ClientBuilder, PulsarClient, Runtime> newThread;
    private PulsarClient client;
    private volatile Runtime thread;
    private volatile Exception failedStart;

    InstanceWithClient(Callable<ClientBuilder> login, BiFunction<ClientBuilder, PulsarClient, Runtime> newThread) {
        this.login = login;
        this.newThread = newThread;
        // It never starts, and answers for the status until another has.
        thread = newThread.apply(null, null);
    }

    @Override
    public synchronized void start() {
        try {
            ClientBuilder builder = login.call();
            client = builder.build();
            Runtime started = newThread.apply(builder, client);
            started.start();
            thread = started;
            failedStart = null;
        } catch (Exception error) {
            failedStart = error;
        }
    }

    @Override
    public synchronized void stop() throws Exception {
        if (client == null) {
            return;
        }
        try {
            if (failedStart == null) {
                thread.stop();
            }
        } finally {
            client.closeAsync();
            client = null;
        }
    }

    @Override
    public void join() throws Exception {
        thread.join();
    }

    @Override
    public boolean isAlive() {
        return thread.isAlive();
    }

    @Override
    public Throwable getDeathException() {
        Exception error = failedStart;
        return error != null ? error : thread.getDeathException();
    }

    @Override
    public CompletableFuture<FunctionStatus> getFunctionStatus(int instanceId) {
        return thread.getFunctionStatus(instanceId);
    }

    @Override
    public CompletableFuture<MetricsData> getAndResetMetrics() {
        return thread.getAndResetMetrics();
    }

    @Override
    public CompletableFuture<Void> resetMetrics() {
        return thread.resetMetrics();
    }

    @Override
    public CompletableFuture<MetricsData> getMetrics(int instanceId) {
        return isAlive() ? thread.getMetrics(instanceId) : CompletableFuture.completedFuture(MetricsData.getDefaultInstance());
    }

    @Override
    public String getPrometheusMetrics() throws IOException {
        return thread.getPrometheusMetrics();
    }
}
