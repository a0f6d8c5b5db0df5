import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.Semaphore;
import org.apache.pulsar.functions.api.Record;
import org.apache.pulsar.io.core.Source;
import org.apache.pulsar.io.core.SourceContext;

/** Emits 0, 1, 2 and so on, one at a time. After a restart it goes on from its state. */
public final class Numbers implements Source<String> {
    private final Semaphore answered = new Semaphore(1);
    private SourceContext context;
    private volatile long next;

    @Override
    public void open(Map<String, Object> config, SourceContext context) {
        this.context = context;
        ByteBuffer stored = context.getState("next");
        next = stored == null ? 0 : stored.getLong();
    }

    @Override
    public Record<String> read() throws InterruptedException {
        answered.acquire();
        long number = next;
        context.putState("next", ByteBuffer.allocate(Long.BYTES).putLong(number));
        Thread.sleep(50);
        return new Record<>() {
            @Override
            public String getValue() {
                return Long.toString(number);
            }

            @Override
            public void ack() {
                next = number + 1;
                answered.release();
            }

            @Override
            public void fail() {
                answered.release();
            }
        };
    }

    @Override
    public void close() {}
}
