# A plugin of pt-online-schema-change. It waits after the first chunk until its input is closed.
package pt_online_schema_change_plugin;

sub new { bless {}, shift }

sub on_copy_rows_after_nibble {
    print "A chunk is copied.\n";
    scalar <STDIN>;
}

1;
