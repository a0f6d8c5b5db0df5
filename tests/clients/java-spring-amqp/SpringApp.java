package app;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.Binding;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;

/** Events on an anonymous queue, a request with its reply, and a dead letter. Only the address is configured. */
@SpringBootApplication
public class SpringApp {
    private static final BlockingQueue<String> RECEIVED = new LinkedBlockingQueue<>();

    @Bean
    TopicExchange events() {
        return new TopicExchange("spring.events");
    }

    @Bean
    static Queue own() {
        return new AnonymousQueue();
    }

    @Bean
    Binding binding(@Qualifier("own") Queue own) {
        return BindingBuilder.bind(own).to(events()).with("orders.*");
    }

    @Bean
    Queue work() {
        return QueueBuilder.durable("spring.work").quorum().deadLetterExchange("spring.events").deadLetterRoutingKey("orders.dead").build();
    }

    @RabbitListener(queues = "#{own.name}")
    void onEvent(String text) {
        RECEIVED.add(text);
    }

    @RabbitListener(queues = "spring.work")
    String onWork(String text) {
        if (text.equals("poison")) {
            throw new AmqpRejectAndDontRequeueException("it cannot be handled");
        }
        return text.toUpperCase();
    }

    public static void main(String[] arguments) throws InterruptedException {
        try (var context = SpringApplication.run(SpringApp.class, arguments)) {
            var template = context.getBean(RabbitTemplate.class);
            template.convertAndSend("spring.events", "orders.new", "event");
            var event = RECEIVED.take();
            var reply = template.convertSendAndReceive("spring.work", "request");
            template.convertAndSend("spring.work", "poison");
            System.out.println("Received " + event + " " + reply + " " + RECEIVED.take());
        }
    }
}
