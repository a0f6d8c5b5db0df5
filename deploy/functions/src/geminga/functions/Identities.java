package geminga.functions;

import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/**
 * Gives each function a user of its tenant, which may produce and consume in the function's namespace.
 *
 * <p>The password is derived from the workers' secret, so all workers know it and none stores it.
 */
final class Identities {
    private static final String HMAC = "HmacSHA256";

    private final Brokers brokers;
    private final SecretKeySpec key;

    Identities(Brokers brokers, String secret) {
        this.brokers = brokers;
        key = new SecretKeySpec(secret.getBytes(StandardCharsets.UTF_8), HMAC);
    }

    /** A user's name cannot have a colon, and a function's has neither a tilde nor an at sign. */
    static String user(String namespace, String function) {
        return ("function-" + function + "@" + namespace).replace(':', '~');
    }

    private static String userPath(String tenant, String user) {
        return "/admin/v2/tenants/" + Brokers.encode(tenant) + "/users/" + Brokers.encode(user);
    }

    private static String grantPath(String tenant, String namespace, String user) {
        return "/admin/v2/namespaces/%s/%s/permissions/%s"
                .formatted(Brokers.encode(tenant), Brokers.encode(namespace), Brokers.encode("user:" + tenant + "/" + user));
    }

    /** Creates the user unless it can log in, and returns the settings of its login. */
    Map<String, String> ensure(String tenant, String namespace, String function) throws GeneralSecurityException {
        String user = user(namespace, function);
        String login = tenant + "/" + user;
        Mac mac = Mac.getInstance(HMAC);
        mac.init(key);
        String password = HexFormat.of().formatHex(mac.doFinal(login.getBytes(StandardCharsets.UTF_8)));
        String credentials = login + ":" + password;
        if (!brokers.accepts("Basic " + Base64.getEncoder().encodeToString(credentials.getBytes(StandardCharsets.UTF_8)))) {
            // The user comes last, so that the grant is not skipped after a crash.
            brokers.call("POST", grantPath(tenant, namespace, user), List.of("produce", "consume"));
            if (!brokers.create(userPath(tenant, user), Map.of("password", password))) {
                brokers.call("POST", userPath(tenant, user), Map.of("password", password));
            }
        }
        return Map.of("userId", login, "password", password);
    }

    void remove(String tenant, String namespace, String function) {
        String user = user(namespace, function);
        brokers.delete(userPath(tenant, user));
        brokers.delete(grantPath(tenant, namespace, user));
    }
}
