import java.util.List;
import java.util.stream.Stream;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Prints a line for each schema: C or I for each one that it can or cannot read, and its text as Avro writes it. */
final class Verdicts {
    private static char verdict(Schema reader, Schema writer) {
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name().charAt(0);
        } catch (AvroRuntimeException ambiguousAlias) {
            return 'I';
        }
    }

    public static void main(String[] texts) {
        List<Schema> schemas = Stream.of(texts).map(text -> new Schema.Parser().parse(text)).toList();
        for (Schema reader : schemas) {
            for (Schema writer : schemas) {
                System.out.print(verdict(reader, writer));
            }
            System.out.println(" " + reader);
        }
    }
}
