import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;

/** Takes the service URL and the HTTP URL. Runs one case for each input line, {@code Class.method TOPIC}, and prints its result. */
public final class Main {
    private Main() {}

    public static void main(String[] args) throws Exception {
        var answers = System.out;
        // The clients may log to the standard output.
        System.setOut(System.err);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (var clients = new Clients(args[0], args[1])) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                answers.println(run(clients, line.split(" ")).replace('\n', ' '));
            }
        }
    }

    private static String run(Clients clients, String[] words) throws Exception {
        String[] name = words[0].split("\\.");
        try {
            return Class.forName(name[0]).getMethod(name[1], Clients.class, String.class).invoke(null, clients, words[1]).toString();
        } catch (InvocationTargetException failure) {
            failure.getCause().printStackTrace();
            return "failed: " + failure.getCause();
        }
    }
}
