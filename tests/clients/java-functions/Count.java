import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import org.apache.pulsar.functions.api.Context;
import org.apache.pulsar.functions.api.Function;

/** Counts its inputs, and passes each on with the label of its jar in front. */
public final class Count implements Function<String, String> {
    private String label;

    @Override
    public void initialize(Context context) throws Exception {
        try (InputStream file = Count.class.getResourceAsStream("/label")) {
            label = new String(file.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    @Override
    public String process(String input, Context context) {
        context.incrCounter("inputs", 1);
        return label + input;
    }
}
