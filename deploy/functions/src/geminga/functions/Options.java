package geminga.functions;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Path;
import picocli.CommandLine.Command;
import picocli.CommandLine.Option;

/** The worker's command line. */
@Command(name = "worker", description = "Runs Pulsar functions and connectors for Geminga.", sortOptions = false,
        showDefaultValues = true)
final class Options {
    @Option(names = "--url", description = "The brokers' Pulsar URL. Separate several hosts with commas.")
    String url = "pulsar://127.0.0.1:6650";

    @Option(names = "--http", description = "The brokers' HTTP URL. Separate several hosts with commas.")
    String http = "http://127.0.0.1:8080";

    @Option(names = "--token-file", description = "A file with a super user's token, if the brokers ask for one.")
    Path tokenFile;

    @Option(names = "--tls-ca-file", description = "The CA certificates of the brokers. Default: the JVM's.")
    Path caFile;

    @Option(names = "--bind", description = "The address to listen on. Any but loopback needs TLS or --insecure.")
    String bind = "127.0.0.1";

    @Option(names = "--port", description = "The port to listen on.")
    int port = 6750;

    @Option(names = "--advertised-host", description = "The name under which brokers reach this worker.")
    String advertisedHost = "127.0.0.1";

    @Option(names = "--tls-cert-file", description = "This worker's certificate, in PEM. It turns TLS on.")
    Path certFile;

    @Option(names = "--tls-key-file", description = "The key of that certificate, as PKCS #8 in PEM.")
    Path keyFile;

    @Option(names = "--insecure", description = "Allows plain HTTP on any address.")
    boolean insecure;

    @Option(names = "--connectors-dir", description = "A directory of connectors as NAR files.")
    Path connectors = Path.of("connectors");

    @Option(names = "--reschedule-after-ms", description = "How long a worker may be down before others take its instances.")
    long rescheduleAfterMs = 30_000;

    @Option(names = "--help", usageHelp = true, description = "Prints this text.")
    boolean help;

    boolean usesTls() {
        return certFile != null;
    }

    void check() throws IOException {
        if (usesTls() != (keyFile != null)) {
            throw new IllegalArgumentException("pass both --tls-cert-file and --tls-key-file, or neither");
        }
        if (!usesTls() && !insecure && !InetAddress.getByName(bind).isLoopbackAddress()) {
            throw new IllegalArgumentException(bind + " is not a loopback address. Pass --tls-cert-file or --insecure");
        }
    }
}
