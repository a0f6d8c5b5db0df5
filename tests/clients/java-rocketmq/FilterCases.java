import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Reads the same messages with one group per tag or SQL filter. */
final class FilterCases {
    /** Each filter has the number of messages to wait for. Any further messages are reported too. */
    private static final Map<String, Integer> TAGS = Map.of("*", 6, "red", 2, "red || blue", 3, "RED", 0);
    private static final Map<String, Integer> SQL = Map.ofEntries(
            Map.entry("price > 9", 3),
            Map.entry("price = 10", 1),
            Map.entry("price BETWEEN 5 AND 20 AND region <> 'eu'", 1),
            Map.entry("weight < 1.5 or urgent = TRUE", 2),
            Map.entry("region IN ('us', 'asia')", 2),
            Map.entry("region IS NULL", 2),
            Map.entry("NOT (region = 'eu')", 2),
            Map.entry("region CONTAINS 'si' OR region STARTSWITH 'u'", 2),
            Map.entry("region NOT ENDSWITH 'u'", 2),
            Map.entry("TAGS IS NOT NULL AND TAGS IN ('blue', 'green')", 2));

    private FilterCases() {}

    static void run(Case test) throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        Map<String, Callable<List<MessageView>>> readers = new TreeMap<>();
        for (FilterExpressionType type : FilterExpressionType.values()) {
            for (Map.Entry<String, Integer> filter : (type == FilterExpressionType.TAG ? TAGS : SQL).entrySet()) {
                String group = test.group("group-" + readers.size());
                FilterExpression expression = new FilterExpression(filter.getKey(), type);
                readers.put(type + " " + filter.getKey(),
                        () -> Case.drain(test.clients.simpleConsumer(test.topic, group, expression), filter.getValue()));
            }
        }
        send(test);
        Iterator<Future<List<MessageView>>> results = threads.invokeAll(readers.values()).iterator();
        for (String label : readers.keySet()) {
            test.report(label, Case.sortedBodies(results.next().get()));
        }
    }

    private static void send(Case test) throws Exception {
        Producer producer = test.producer();
        for (MessageBuilder message : List.of(
                test.message("a").setTag("red").addProperty("price", "5").addProperty("region", "eu"),
                test.message("b").setTag("blue").addProperty("price", "10").addProperty("region", "us"),
                test.message("c").setTag("green").addProperty("price", "100").addProperty("region", "asia"),
                test.message("d").setTag("red").addProperty("price", "free").addProperty("weight", "0.5"),
                test.message("e").addProperty("price", "20").addProperty("region", "eu").addProperty("urgent", "true"),
                test.message("f"))) {
            producer.send(message.build());
        }
    }
}
