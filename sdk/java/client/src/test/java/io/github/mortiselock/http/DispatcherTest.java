package io.github.mortiselock.http;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import org.junit.jupiter.api.Test;

class DispatcherTest {
    private final Queue<Runnable> workers = new ArrayDeque<>(); // requested, but not running yet
    private final List<Integer> completed = new ArrayList<>();
    private boolean atThreadLimit;
    private final Dispatcher dispatcher = new Dispatcher(worker -> {
        if (atThreadLimit) {
            throw new OutOfMemoryError();
        }
        workers.add(worker);
    });

    @Test
    void burstRequestsOneThreadAtATime() {
        for (int i = 0; i < 1000; i++) {
            dispatcher.execute(() -> completed.add(0));
        }
        assertEquals(1, workers.size());
        workers.remove().run();
        assertEquals(List.of(1000, 1), List.of(completed.size(), workers.size()));
    }

    @Test
    void blockedTaskDelaysNoOther() {
        dispatcher.execute(() -> {
            workers.remove().run(); // as another thread would while this one blocks
            completed.add(1);
        });
        dispatcher.execute(() -> completed.add(2));
        workers.remove().run();
        assertEquals(List.of(2, 1), completed);
    }

    @Test
    void pendingTaskResumesAfterTheThreadLimit() {
        dispatcher.execute(() -> {
            atThreadLimit = false;
            dispatcher.resume();
            workers.remove().run();
            completed.add(1);
        });
        dispatcher.execute(() -> completed.add(2));
        atThreadLimit = true;
        workers.remove().run();
        assertEquals(List.of(2, 1), completed);
    }

    @Test
    void rejectedTaskCanBeSubmittedAgain() {
        Runnable task = () -> completed.add(1);
        atThreadLimit = true;
        assertThrows(OutOfMemoryError.class, () -> dispatcher.execute(task));
        atThreadLimit = false;
        dispatcher.execute(task);
        workers.remove().run();
        assertEquals(List.of(1), completed);
    }
}
