import com.rabbitmq.stream.Environment;
import com.rabbitmq.stream.OffsetSpecification;
import java.util.List;

/** Prints the messages of the stream `events`: StreamConsumer URIS. It runs until its parent ends. */
public class StreamConsumer {
    public static void main(String[] arguments) {
        Environment environment = Environment.builder().uris(List.of(arguments[0].split(","))).build();
        environment.consumerBuilder()
            .stream("events")
            .name("reader")
            .offset(OffsetSpecification.first())
            .messageHandler((context, message) -> System.out.println("received events " + new String(message.getBodyAsBinary())))
            .build();

        ProcessHandle.current().parent().orElseThrow().onExit().join();
        Runtime.getRuntime().halt(0);
    }
}
