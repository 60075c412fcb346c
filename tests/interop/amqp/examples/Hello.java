// Needs org.springframework.amqp:spring-rabbit.
import java.net.URI;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.DirectExchange;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.adapter.MessageListenerAdapter;

public class Hello {
    public String handleMessage(byte[] name) {
        return "Hello from " + new String(name);
    }

    public static void main(String[] arguments) {
        var url = System.getenv().getOrDefault("AMQP_URL", "amqp://127.0.0.1:7420");
        var connections = new CachingConnectionFactory(URI.create(url));
        var admin = new RabbitAdmin(connections);
        var queue = new Queue("hello");
        var exchange = new DirectExchange("greetings");
        admin.declareQueue(queue);
        admin.declareExchange(exchange);
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("greet"));

        var listener = new SimpleMessageListenerContainer(connections);
        listener.setQueues(queue);
        listener.setMessageListener(new MessageListenerAdapter(new Hello()));
        listener.start();

        var template = new RabbitTemplate(connections);
        try {
            var reply = template.sendAndReceive("greetings", "greet", new Message("Spring".getBytes()));
            System.out.println(new String(reply.getBody()));
        } finally {
            template.stop();
            listener.stop();
            connections.destroy();
        }
    }
}
