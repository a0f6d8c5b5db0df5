import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;

/** Runs one case for each input line, which is {@code Class.method SETTING=VALUE...}, and answers with one line. */
public final class Main {
    private Main() {}

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            System.out.println(run(line.split(" ")).replace('\n', ' '));
        }
        System.exit(0);
    }

    private static String run(String[] words) throws Exception {
        Map<String, Object> settings = new HashMap<>();
        for (int i = 1; i < words.length; i++) {
            String[] pair = words[i].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        String[] name = words[0].split("\\.");
        try (var client = new Client(settings)) {
            Object result = Class.forName(name[0]).getMethod(name[1], Client.class).invoke(null, client);
            return result == null ? "ok" : "ok " + result;
        } catch (InvocationTargetException failure) {
            failure.getCause().printStackTrace();
            return "failed: " + failure.getCause();
        }
    }
}
