import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Map;
import java.util.Properties;

/**
 * Runs many pulsar-admin calls in one JVM, against the URL in its first argument. Further arguments are settings, as KEY=VALUE.
 *
 * <p>The first output line lists every sub-command as group/name. Then each input line holds the arguments of one call,
 * separated by tabs, and is answered by one line: exit status, standard output and standard error, the last two in Base64.
 * The tool is used through reflection, because its entry points are not public.
 */
public final class AdminShell {
    private AdminShell() {}

    public static void main(String[] args) throws Exception {
        PrintStream answers = System.out;
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        ByteArrayOutputStream err = new ByteArrayOutputStream();
        System.setOut(new PrintStream(out, true, StandardCharsets.UTF_8));
        System.setErr(new PrintStream(err, true, StandardCharsets.UTF_8));
        try {
            serve(args, answers, out, err);
        } catch (ReflectiveOperationException error) {
            error.printStackTrace(answers);
        }
        // The tool's HTTP client leaves threads running.
        System.exit(0);
    }

    private static void serve(String[] args, PrintStream answers, ByteArrayOutputStream out, ByteArrayOutputStream err)
            throws Exception {
        Properties properties = new Properties();
        properties.put("webServiceUrl", args[0]);
        for (int index = 1; index < args.length; index++) {
            String[] setting = args[index].split("=", 2);
            properties.put(setting[0], setting[1]);
        }
        Class<?> type = Class.forName("org.apache.pulsar.admin.cli.PulsarAdminTool");
        Object tool = type.getConstructor(Properties.class).newInstance(properties);
        Field commander = type.getDeclaredField("commander");
        commander.setAccessible(true);
        Method run = type.getDeclaredMethod("run", String[].class);
        run.setAccessible(true);

        for (Map.Entry<?, ?> group : subcommands(commander.get(tool)).entrySet()) {
            for (Object name : subcommands(group.getValue()).keySet()) {
                answers.print(group.getKey() + "/" + name + " ");
            }
        }
        answers.println();

        BufferedReader calls = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = calls.readLine(); line != null; line = calls.readLine()) {
            out.reset();
            err.reset();
            boolean succeeded = (Boolean) run.invoke(tool, (Object) line.split("\t"));
            answers.println((succeeded ? 0 : 1) + "\t" + encode(out) + "\t" + encode(err));
        }
    }

    private static Map<?, ?> subcommands(Object commandLine) throws ReflectiveOperationException {
        return (Map<?, ?>) commandLine.getClass().getMethod("getSubcommands").invoke(commandLine);
    }

    private static String encode(ByteArrayOutputStream bytes) {
        return Base64.getEncoder().encodeToString(bytes.toByteArray());
    }
}
