import org.apache.pulsar.functions.api.Context;
import org.apache.pulsar.functions.api.Function;

/** Answers each word with the number of times that it has arrived. */
public final class WordCount implements Function<String, String> {
    @Override
    public String process(String word, Context context) {
        context.incrCounter(word, 1);
        return word + " " + context.getCounter(word);
    }
}
