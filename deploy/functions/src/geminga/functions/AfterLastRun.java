package geminga.functions;

import java.util.Optional;
import org.apache.pulsar.broker.authentication.AuthenticationDataSource;
import org.apache.pulsar.functions.auth.FunctionAuthData;
import org.apache.pulsar.functions.auth.FunctionAuthProvider;
import org.apache.pulsar.functions.instance.AuthenticationConfig;
import org.apache.pulsar.functions.proto.Function.FunctionDetails;

/** Removes what an instance has written since its function was deleted. Pulsar calls this interface once it has stopped. */
record AfterLastRun(Platform platform) implements FunctionAuthProvider {
    @Override
    public void cleanUpAuthData(FunctionDetails function, Optional<FunctionAuthData> data) {
        String tenant = function.getTenant();
        if (!platform.service().getFunctionMetaDataManager().containsFunction(tenant, function.getNamespace(), function.getName())) {
            platform.removeStateAndUser(tenant, function.getNamespace(), function.getName());
        }
    }

    @Override
    public void configureAuthenticationConfig(AuthenticationConfig config, Optional<FunctionAuthData> data) {}

    @Override
    public Optional<FunctionAuthData> cacheAuthData(FunctionDetails function, AuthenticationDataSource caller) {
        return Optional.empty();
    }

    @Override
    public Optional<FunctionAuthData> updateAuthData(
            FunctionDetails function, Optional<FunctionAuthData> data, AuthenticationDataSource caller) {
        return Optional.empty();
    }
}
