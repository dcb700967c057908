package example;

import io.github.mortiselock.integration.MortiseLockRegistry;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;

@EnableAutoConfiguration
public class Main {
    public static void main(String[] args) {
        try (var context = SpringApplication.run(Main.class, args)) {
            var lock = context.getBean(MortiseLockRegistry.class).obtain("invoice");
            lock.lock();
            System.out.println("token " + lock.grant().token());
            lock.unlock();
        }
    }
}
