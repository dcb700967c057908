package io.github.mortiselock.boot;

import static io.github.mortiselock.boot.Servers.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Grant;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.integration.MortiseLockRegistry;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.SocketTimeoutException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;

class AutoConfigurationTest {
    @RegisterExtension
    final Servers servers = new Servers();

    @ImportAutoConfiguration(MortiseAutoConfiguration.class)
    static class Application {
        @Bean
        ThreadPoolTaskScheduler taskScheduler() {
            ThreadPoolTaskScheduler scheduler = new ThreadPoolTaskScheduler();
            scheduler.setWaitForTasksToCompleteOnShutdown(true);
            scheduler.setAwaitTerminationSeconds(300);
            return scheduler;
        }
    }

    private SpringApplicationBuilder application(String... properties) {
        // The variables for the tests of TLS, such as MORTISE_CA_FILE, would set properties.
        StandardEnvironment environment = new StandardEnvironment();
        environment.getPropertySources().remove(StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME);
        return new SpringApplicationBuilder(Application.class)
                .web(WebApplicationType.NONE) // OrmTest puts the servlet API on the class path
                .environment(environment)
                .properties("spring.main.banner-mode=off", "spring.main.log-startup-info=false")
                .properties("mortise.http-endpoints=" + Servers.ENDPOINT, "mortise.ttl=1m")
                .properties("mortise.request-timeout=1m", "mortise.lock-registry-time-to-live=0")
                .properties("mortise.shedlock-prefix=" + servers.prefix)
                .properties("mortise.lock-registry-prefix=" + servers.prefix)
                .properties(properties);
    }

    private static boolean isClosed(MortiseClient client) throws InterruptedException {
        try {
            client.describe("any");
            return false;
        } catch (MortiseException e) {
            return e.reason().equals("CLIENT_CLOSED");
        }
    }

    @Test
    void schedulerAwaitsItsJobsBeforeTheClientIsClosed() throws Exception {
        ConfigurableApplicationContext context = application().run();
        MortiseClient client = context.getBean(MortiseClient.class);
        ThreadPoolTaskScheduler scheduler = context.getBean(ThreadPoolTaskScheduler.class);
        CountDownLatch running = new CountDownLatch(1);
        Future<Boolean> job = scheduler.submit(() -> {
            try (Grant grant = client.lock(servers.prefix + "job")) {
                running.countDown();
                eventually(scheduler.getScheduledExecutor()::isShutdown);
                return grant.isValid();
            }
        });
        running.await();
        context.close();
        assertTrue(job.get());
        assertTrue(isClosed(client));
    }

    /** Spring does not wait for a thread that the application has started. */
    @Test
    void shutdownKeepsTheLocksOfARunningJob() throws Exception {
        ConfigurableApplicationContext context = application().run();
        MortiseClient client = context.getBean(MortiseClient.class);
        LockProvider provider = context.getBean(LockProvider.class);
        MortiseLockRegistry registry = context.getBean(MortiseLockRegistry.class);
        CountDownLatch running = new CountDownLatch(1);
        CountDownLatch finish = new CountDownLatch(1);
        FutureTask<?> job = new FutureTask<>(() -> {
            var configuration = new LockConfiguration(Instant.now(), "job", Duration.ofHours(1), Duration.ZERO);
            SimpleLock lock = provider.lock(configuration).orElseThrow();
            registry.executeLocked("item", () -> {
                running.countDown();
                finish.await();
            });
            lock.unlock();
            return null;
        });
        new Thread(job).start();
        running.await();
        Thread shutdown = new Thread(context::close);
        shutdown.start();
        MortiseClient rival = servers.client();
        try {
            eventually(() -> isClosed(client));
            assertEquals(2, rival.list(servers.prefix, 10).size());
            assertTrue(rival.tryLock(servers.prefix + "job").isEmpty());
            assertTrue(rival.tryLock(servers.prefix + "item").isEmpty());
        } finally {
            finish.countDown();
        }
        job.get();
        shutdown.join();
        assertTrue(rival.tryLock(servers.prefix + "job").isPresent());
        assertTrue(rival.tryLock(servers.prefix + "item").isPresent());
    }

    @Test
    void startupConnectsButOutlastsASilentGateway() throws Exception {
        try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            String endpoint = "mortise.http-endpoints=http://127.0.0.1:" + silent.getLocalPort();
            silent.setSoTimeout(100);
            application(endpoint, "mortise.connect-timeout=0").run().close();
            assertThrows(SocketTimeoutException.class, silent::accept);
            application(endpoint).run().close();
            silent.accept().close();
        }
    }

    @Test
    void canBeDisabled() {
        try (var context = application("mortise.enabled=false").run()) {
            assertEquals(Map.of(), context.getBeansOfType(MortiseClient.class));
            assertEquals(Map.of(), context.getBeansOfType(LockProvider.class));
        }
        try (var context = application("mortise.enabled=true", "management.health.mortise.enabled=false").run()) {
            assertTrue(context.containsBean("mortiseClient"));
            assertFalse(context.containsBean("mortiseHealthIndicator"));
        }
    }

    @Test
    void rejectsAnUnknownPropertyButNoVariableOfTheCli() {
        Exception e = assertThrows(RuntimeException.class, application("mortise.endpoints=gateway:7420")::run);
        assertTrue(NestedExceptionUtils.getMostSpecificCause(e).getMessage().contains("mortise.endpoints"));

        StandardEnvironment environment = new StandardEnvironment();
        String name = StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME;
        Map<String, Object> variables = Map.of("MORTISE_ENDPOINTS", "gateway:7420");
        environment.getPropertySources().replace(name, new SystemEnvironmentPropertySource(name, variables));
        application().environment(environment).run().close();
    }

    @Test
    void variablesAreTrimmed(@TempDir Path dir) throws Exception {
        StandardEnvironment environment = new StandardEnvironment();
        String name = StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME;
        Map<String, Object> variables = Map.of(
                "MORTISE_HTTP_ENDPOINTS", Servers.ENDPOINT + ",\r",
                "MORTISE_AUTH_TOKEN_FILE", Files.writeString(dir.resolve("token"), "token") + "\r",
                "MORTISE_CA_FILE", "\r",
                "MORTISE_KEY_FILE", " ",
                "MORTISE_ALLOW_PLAINTEXT_TOKEN", "Yes\r");
        environment.getPropertySources().replace(name, new SystemEnvironmentPropertySource(name, variables));
        try (var context = application().environment(environment).run()) {
            assertTrue(context.getBean(MortiseClient.class).lock(servers.prefix + "a").release());
        }
    }

    private static String health(ConfigurableApplicationContext context) {
        return context.getBean("mortiseHealthIndicator", HealthIndicator.class).health().toString();
    }

    @Test
    void healthFollowsTheService() throws Exception {
        try (Link link = new Link(Servers.ENDPOINT);
                var context = application("mortise.http-endpoints=" + link.url()).run()) {
            eventually(() -> health(context).startsWith("UP"));
            link.cut();
            assertTrue(health(context).startsWith("DOWN"));
        }
    }

    @Test
    void metersCountAcquiresAndLosses() throws Exception {
        try (var context = application().run()) {
            MeterRegistry meters = new SimpleMeterRegistry();
            context.getBean(MeterBinder.class).bindTo(meters);
            MortiseClient client = context.getBean(MortiseClient.class);
            Grant grant = client.lock(servers.prefix + "a");
            assertTrue(client.tryLock(grant.name()).isEmpty());
            assertThrows(MortiseException.class, () -> client.lock(""));
            var holds = meters.get("mortise.holds").tags("mortise.mode", "exclusive", "mortise.tier", "strict").gauge();
            var losses = meters.get("mortise.losses").tags("mortise.reason", "max_hold", "mortise.tier", "strict");
            eventually(() -> holds.value() == 1);
            Servers.lose(grant);
            eventually(() -> losses.counter().count() == 1);
            assertEquals(0, holds.value());
            for (String outcome : new String[] {"granted", "busy", "failed"}) {
                assertEquals(1, meters.get("mortise.acquire.duration").tag("mortise.outcome", outcome).timer().count());
            }
            assertEquals(1, meters.get("mortise.hold.duration").tag("mortise.outcome", "lost").timer().count());
            meters.forEachMeter(meter -> assertFalse(meter.getId().toString().contains(grant.name())));
        }
    }
}
