import java.nio.charset.StandardCharsets;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** Runs mqadmin's commands and a request with its reply. The arguments are the name servers, a topic with one queue, and a group. */
final class Operations {
    private static final int TIMEOUT_MS = 20_000;

    private final String nameServers;
    private final String topic;
    private final String group;
    private final DefaultMQProducer producer = new DefaultMQProducer("operations");
    private final BlockingQueue<String> received = new LinkedBlockingQueue<>();

    private Operations(String... arguments) {
        nameServers = arguments[0];
        topic = arguments[1];
        group = arguments[2];
    }

    public static void main(String[] arguments) {
        try {
            new Operations(arguments).run();
        } catch (Exception error) {
            error.printStackTrace(System.out);
            System.exit(1);
        }
        System.exit(0);
    }

    private void mqadmin(String command, String... flags) {
        System.out.println("== " + command);
        var arguments = Stream.concat(Stream.of(command, "-n", nameServers), Stream.of(flags));
        MQAdminStartup.main0(arguments.toArray(String[]::new), null);
    }

    private String clusterName() throws Exception {
        var admin = new DefaultMQAdminExt();
        admin.setNamesrvAddr(nameServers);
        admin.setInstanceName("cluster-name");
        admin.start();
        return admin.examineBrokerClusterInfo().getClusterAddrTable().keySet().iterator().next();
    }

    private Message message(String body) {
        return new Message(topic, "tag", body, body.getBytes(StandardCharsets.UTF_8));
    }

    private DefaultMQPushConsumer consumer() throws Exception {
        var consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(nameServers);
        consumer.setInstanceName("consumer");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            Message message = messages.get(0);
            if (message.getKeys().equals("question")) {
                reply(message);
            }
            received.add(message.getKeys());
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }

    private void reply(Message request) {
        try {
            producer.send(MessageUtil.createReplyMessage(request, "answer".getBytes(StandardCharsets.UTF_8)));
        } catch (Exception error) {
            error.printStackTrace(System.out);
        }
    }

    private void run() throws Exception {
        String cluster = clusterName();
        producer.setNamesrvAddr(nameServers);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        mqadmin("updateSubGroup", "-c", cluster, "-g", group, "-r", "5");
        mqadmin("topicList");
        producer.send(message("first"));
        var consumer = consumer();
        received.take();
        byte[] answer = producer.request(message("question"), TIMEOUT_MS).getBody();
        System.out.println("== reply\n" + new String(answer, StandardCharsets.UTF_8) + " " + received.take());
        consumer.shutdown();
        mqadmin("queryMsgByKey", "-t", topic, "-k", "first");
        producer.send(message("third"));
        mqadmin("consumerProgress", "-g", group);
        mqadmin("resetOffsetByTime", "-g", group, "-t", topic, "-s", "0");
        consumer = consumer();
        System.out.println("== after the reset\n" + Stream.of(received.take(), received.take(), received.take()).sorted().toList());
        mqadmin("resetOffsetByTime", "-g", group, "-t", topic, "-s", "0");
        producer.send(message("fourth"));
        while (!received.take().equals("first")) {
            System.out.println("a newer message came first");
        }
        consumer.shutdown();
        mqadmin("deleteTopic", "-c", cluster, "-t", topic);
        mqadmin("topicList");
    }
}
