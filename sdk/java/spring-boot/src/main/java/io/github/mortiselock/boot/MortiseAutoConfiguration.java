package io.github.mortiselock.boot;

import io.github.mortiselock.ClientBuilder;
import io.github.mortiselock.Hook;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.integration.MortiseLockRegistry;
import io.github.mortiselock.shedlock.MortiseLockProvider;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.task.TaskExecutor;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.TaskScheduler;
import org.springframework.util.ObjectUtils;
import org.springframework.util.StringUtils;

/**
 * Defines a {@link MortiseClient} from the {@link MortiseProperties}, and a bean for each of ShedLock, Spring
 * Integration, Actuator's health and Micrometer that is on the class path. An application's own bean takes precedence.
 */
@AutoConfiguration
@ConditionalOnBooleanProperty(name = "mortise.enabled", matchIfMissing = true)
@EnableConfigurationProperties(MortiseProperties.class)
public class MortiseAutoConfiguration {
    private static final Duration DEFAULT_CONNECT_TIMEOUT = Duration.ofSeconds(10);
    private static final String HEALTH_ENABLED =
            "${management.health.mortise.enabled:${management.health.defaults.enabled:true}}";

    @Bean
    @ConditionalOnMissingBean
    MortiseClient mortiseClient(MortiseProperties properties, ObjectProvider<Hook> hooks) {
        ClientBuilder builder = MortiseClient.builder();
        hooks.orderedStream().forEach(builder::hook);
        apply(properties.httpEndpoints(), urls -> builder.endpoints(urls.toArray(new String[0])));
        apply(properties.clientName(), builder::name);
        apply(properties.ttl(), builder::ttl);
        apply(properties.requestTimeout(), builder::requestTimeout);
        apply(properties.clusterId(), builder::clusterId);
        apply(path(properties.caFile()), builder::caFile);
        Path certFile = path(properties.certFile());
        Path keyFile = path(properties.keyFile());
        if ((certFile == null) != (keyFile == null)) {
            throw new IllegalArgumentException("mortise.cert-file and mortise.key-file must both be set");
        }
        apply(certFile, file -> builder.certificate(file, keyFile));
        if (StringUtils.hasText(properties.authToken())) {
            builder.token(properties.authToken());
        }
        apply(path(properties.authTokenFile()), builder::tokenFile);
        apply(properties.allowPlaintextToken(), builder::allowPlaintextToken);
        MortiseClient client = builder.build();
        Duration timeout = Objects.requireNonNullElse(properties.connectTimeout(), DEFAULT_CONNECT_TIMEOUT);
        if (!timeout.isZero()) {
            connect(client, timeout);
        }
        return client;
    }

    /**
     * Makes Spring destroy its schedulers and executors before the clients, so that the jobs that they await keep
     * valid grants. It omits a plain {@code ExecutorService}, whose {@code close} could wait for ever for a campaign.
     */
    @Bean
    static SmartInitializingSingleton mortiseShutdownOrder(ConfigurableListableBeanFactory beans) {
        return () -> {
            for (String client : beans.getBeanNamesForType(MortiseClient.class, false, false)) {
                for (Class<?> type : List.of(TaskScheduler.class, TaskExecutor.class)) {
                    for (String executor : beans.getBeanNamesForType(type, false, false)) {
                        beans.registerDependentBean(client, executor);
                    }
                }
            }
        };
    }

    /** A failure does not stop the application, because it must be able to start during an outage. */
    private static void connect(MortiseClient client, Duration timeout) {
        try {
            client.connect(timeout);
        } catch (MortiseException e) {
            System.getLogger("io.github.mortiselock")
                    .log(System.Logger.Level.WARNING, "starting without the lock service: " + e.getMessage());
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    /** Spring keeps white space at the end of a property or variable. A blank value is not set. */
    private static Path path(String value) {
        return StringUtils.hasText(value) ? Path.of(value.strip()) : null;
    }

    private static <T> void apply(T value, Consumer<T> setter) {
        if (!ObjectUtils.isEmpty(value)) {
            setter.accept(value);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockProvider.class)
    static class ShedLockConfiguration {
        @Bean
        @ConditionalOnMissingBean(LockProvider.class)
        MortiseLockProvider mortiseLockProvider(MortiseClient client, MortiseProperties properties) {
            String prefix = Objects.requireNonNullElse(properties.shedlockPrefix(), MortiseLockProvider.DEFAULT_PREFIX);
            return new MortiseLockProvider(client, prefix);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockRegistry.class)
    static class LockRegistryConfiguration {
        @Bean
        @ConditionalOnMissingBean(LockRegistry.class)
        MortiseLockRegistry mortiseLockRegistry(MortiseClient client, MortiseProperties properties) {
            return new MortiseLockRegistry(client,
                    Objects.requireNonNullElse(properties.lockRegistryPrefix(), MortiseLockRegistry.DEFAULT_PREFIX),
                    Objects.requireNonNullElse(
                            properties.lockRegistryTimeToLive(), MortiseLockRegistry.DEFAULT_TIME_TO_LIVE));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class MetricsConfiguration {
        @Bean
        @ConditionalOnMissingBean
        MortiseMetrics mortiseMetrics() {
            return new MortiseMetrics();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HealthIndicator.class)
    @ConditionalOnExpression(HEALTH_ENABLED)
    static class HealthConfiguration {
        @Bean
        @ConditionalOnMissingBean(name = "mortiseHealthIndicator")
        HealthIndicator mortiseHealthIndicator(MortiseClient client, MortiseProperties properties) {
            return new HealthCheck(client, Objects.requireNonNullElse(properties.healthLock(), "health"));
        }
    }
}
