package shop;

import java.util.ArrayList;
import java.util.List;

/** The shop with servers of its own: {@code mvn spring-boot:test-run}. */
public class LocalShop {
    public static void main(String[] arguments) throws Exception {
        var all = new ArrayList<>(List.of(arguments));
        all.add(new Servers().option());
        Shop.main(all.toArray(String[]::new));
    }
}
