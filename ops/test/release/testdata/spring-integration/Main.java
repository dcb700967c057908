package example;

import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.integration.MortiseLockRegistry;

public class Main {
    public static void main(String[] args) throws Exception {
        try (var client = MortiseClient.builder().fromEnv().build()) {
            var lock = new MortiseLockRegistry(client).obtain("invoice");
            lock.lock();
            System.out.println("token " + lock.grant().token());
            lock.unlock();
        }
    }
}
